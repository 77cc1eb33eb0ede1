"""What the maintainers run besides the tests and the benchmarks. None of it is in the wheel."""
