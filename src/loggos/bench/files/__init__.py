"""`loggos bench files` compares Loggos with Apache HDFS over WebHDFS."""
