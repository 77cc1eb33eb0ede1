"""Moving in from Apache ZooKeeper, and back: its configuration, its data directories, and a mirror of a live tree."""
