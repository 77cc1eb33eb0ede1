"""The registrations of the cluster's data processes, with their epochs, leases and failure detection."""
