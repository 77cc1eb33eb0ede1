"""The console's streams pages."""
