"""`loggos fs` and `loggos hadoop fs`: one set of file commands, with the flags and output of `hdfs dfs`."""
