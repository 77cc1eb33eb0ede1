"""`loggos fs` and `hadoop fs`: one set of verbs, with the flags and output of `hdfs dfs`."""
