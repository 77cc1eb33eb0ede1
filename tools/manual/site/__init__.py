"""The manual as a searchable site that works offline (docs/decisions/project.md)."""
