"""Recipes that cache znodes locally and keep them current with watches: configuration and group membership."""
