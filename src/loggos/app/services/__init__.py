"""The services of a node, each connected to the log and to its listeners. `registry.py` lists them."""
