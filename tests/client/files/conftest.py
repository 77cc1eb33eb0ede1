"""The servers that these tests use."""

from tests.client.files.servers import cell, either, fs, hdfs, top

__all__ = ["cell", "either", "fs", "hdfs", "top"]
