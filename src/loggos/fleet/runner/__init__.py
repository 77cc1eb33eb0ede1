"""The runner: a process that starts tasks, enforces their limits and outlives its node. It uses only the standard library."""
