"""The files service: an HDFS-style file system that is served over WebHDFS (docs/guides/webhdfs.md).

The namespace and the block metadata are a state machine on the replicated log. File contents bypass the log and are stored in
replicated blocks on the nodes' disks.
"""
