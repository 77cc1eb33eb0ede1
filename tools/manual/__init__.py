"""Writes the generated pages of the manual, builds its site, and takes its screenshots."""
