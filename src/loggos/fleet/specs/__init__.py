"""What a user asks the fleet to run: the specifications of workloads, with their bounds and feature levels."""
