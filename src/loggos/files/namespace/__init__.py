"""What the log knows of names: folders, files, who may do what, snapshots. Pure."""
