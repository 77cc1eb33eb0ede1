"""The agent: the child process of a node that runs the tasks placed on it, through the runner."""
