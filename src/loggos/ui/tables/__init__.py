"""The console's tables pages."""
