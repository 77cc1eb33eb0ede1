"""What an agent does with volumes. Their rules are in rules/volumes.py and machine/handlers/volumes.py."""
