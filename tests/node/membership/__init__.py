"""Tests of nodes that join, move and leave."""
