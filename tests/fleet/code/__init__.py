"""Tests of uploaded folders and their environments."""
