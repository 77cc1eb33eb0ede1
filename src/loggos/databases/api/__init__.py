"""What the agents do for databases."""
