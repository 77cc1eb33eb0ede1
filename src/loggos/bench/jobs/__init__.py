"""`loggos bench jobs`."""
