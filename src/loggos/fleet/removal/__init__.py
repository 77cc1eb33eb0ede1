"""What the removal of an application would delete. operations/workloads/destruction.py does the work."""
