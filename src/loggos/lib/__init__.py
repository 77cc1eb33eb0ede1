"""Shared libraries that depend on no service: charts, event simulation, tabular input, TOML and report files."""
