"""What the removal of an application would delete. deployment/workloads/destruction.py does the work."""
