"""One member of the cluster: the replica and the components that it drives. This package knows no service by name."""
