"""What the log knows of blocks: how long each is, who holds it, who should. Pure."""
