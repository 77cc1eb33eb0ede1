"""What the fleet's workloads need from other services: buckets, history, logs, jobs, and the deletion of their data."""
