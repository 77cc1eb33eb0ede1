"""Shared libraries that depend on no service: charts, event simulation, tabular input and report files."""
