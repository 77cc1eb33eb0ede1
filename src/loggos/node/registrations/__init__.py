"""The registration of broker and block store processes with the cluster, with their epochs, leases and failure detection."""
