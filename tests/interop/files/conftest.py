"""The servers that these tests use."""

from tests.client.files.servers import cell, hdfs, top, with_trash
from tests.security.conftest import secured

__all__ = ["cell", "hdfs", "secured", "top", "with_trash"]
