"""The recipes known from kazoo and Curator, each implemented once for both threads and asyncio."""
