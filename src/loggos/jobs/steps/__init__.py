"""The kinds of map-reduce step (Python functions, Hadoop Streaming commands, the built-in sort) and their shuffles."""
