"""S3 access to the file system, on the port of WebHDFS. A bucket is a top-level directory."""
