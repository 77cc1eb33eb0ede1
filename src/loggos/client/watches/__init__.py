"""What follows changes of others: settings, and who is there."""
