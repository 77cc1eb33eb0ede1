"""The client of the fleet, which runs services and tasks on the cluster."""
