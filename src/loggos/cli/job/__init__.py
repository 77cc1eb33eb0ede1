"""`loggos job` and `loggos hadoop`."""
