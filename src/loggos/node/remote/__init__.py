"""Access to the replicated log from a node's child process, over a local socket.

`server.py` runs in the node's main (control) process, and `client.py` in the child, which is called the *subscriber*. The
subscriber keeps its own copies of some state machines, which are called *mirrors*.
"""
