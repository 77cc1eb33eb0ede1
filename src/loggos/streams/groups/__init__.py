"""Consumer groups: their members, partition assignments and committed offsets."""
