"""The rows, commands and views with which an application is destroyed. operations/workloads/destruction.py does the work."""
