"""The ZooKeeper session, its failover and retries, and the drivers that run recipes in threads or in asyncio."""
