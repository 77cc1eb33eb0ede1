"""The endpoints `fleet.*`, `app.*`, `exec.*` and `secret.*`. Commands import these modules, which load no server code."""
