"""The client's ZooKeeper session, its failover and retries, and the I/O layer that runs recipes in threads or in asyncio."""
