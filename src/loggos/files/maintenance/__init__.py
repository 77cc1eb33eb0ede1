"""What a data process does for files while nobody asks."""
