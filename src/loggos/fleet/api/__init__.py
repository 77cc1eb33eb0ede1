"""An agent's HTTP API, which the command line, the client and the proxy use."""
