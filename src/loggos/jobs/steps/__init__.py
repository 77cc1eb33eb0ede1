"""The kinds of step: Python functions, commands as in Hadoop Streaming, a sort."""
