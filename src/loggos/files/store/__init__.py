"""The bytes of blocks: on this disk, on their way to others, and back."""
