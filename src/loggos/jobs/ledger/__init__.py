"""What must not be forgotten of a job: its entries, what they add up to, and where they are kept."""
