"""The servers that these tests use."""

from tests.client.files.servers import cell, hdfs, top, with_trash

__all__ = ["cell", "hdfs", "top", "with_trash"]
