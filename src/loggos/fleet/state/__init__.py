"""What the fleet keeps on the log: its rows and tables, and the commands that change them."""
