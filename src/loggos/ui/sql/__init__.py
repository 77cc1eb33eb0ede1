"""The console's sql pages."""
