"""Benchmarks of our own commands, each against the best stock tool for its job."""
