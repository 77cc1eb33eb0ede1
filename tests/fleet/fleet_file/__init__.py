"""Tests of the reader of fleet files."""
