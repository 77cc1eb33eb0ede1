"""The kinds of step, which are Python functions, Hadoop Streaming commands and a sort, and the shuffles that they use."""
