"""Tests of SQL: `loggos sql`, `cluster.sql()` and the sandbox."""
