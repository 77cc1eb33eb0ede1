"""The Python client for files, which works with both Loggos and Apache HDFS. Its layers, from the top down:

filesystem, async_filesystem    the fsspec file system, and its wrapper for asyncio
mirror/, directory_sync         `loggos fs mirror`, between any two file systems
bulk, transfers                 copies of many files, in batches and concurrently
patterns                        the paths that a glob, copy or move selects
open_files, atomic_write        open files, and writes that appear completely or not at all
webhdfs                         the WebHDFS operations, and how a lost response is resolved
credentials                     the profile for a secured cluster
failover, connections           the choice of a node, and pooled HTTP connections
"""
