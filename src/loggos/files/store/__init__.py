"""Block data, as in HDFS's DataNode: storage on the local disk, write pipelines to other nodes, and verified reads."""
