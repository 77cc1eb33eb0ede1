"""The backups in one store: their layout, manifests, encryption and locks, and how they are verified and pruned."""
