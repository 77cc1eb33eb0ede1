"""The stores that hold backups: folders, S3 buckets and SFTP servers, and the parallel transfers to and from them."""
