"""`loggos bench files`."""
