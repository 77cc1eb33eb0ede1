"""`loggos bench jobs` compares word count and sort with Hadoop, Spark, Dask, mrjob and coreutils."""
