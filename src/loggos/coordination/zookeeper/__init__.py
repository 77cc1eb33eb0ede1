"""The ZooKeeper wire protocol: the codec, and the server with its client connections."""
