"""The `Log` interface over a local socket: `server.py` runs in the control process, and `client.py` in a subscriber process."""
