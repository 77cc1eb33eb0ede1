"""Files as HDFS has them: names on the log, bytes in blocks beside it, WebHDFS in front (docs/guides/webhdfs.md)."""
