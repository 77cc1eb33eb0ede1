"""`loggos lock`: inspects and administers locks, and runs a command under one. The commands are listed in app.py."""
