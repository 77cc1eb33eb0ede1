"""The commands that run and manage MapReduce jobs: `loggos job` and `loggos hadoop`."""
