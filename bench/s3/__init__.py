"""The benchmark of S3 access to files: `python -m bench.s3`."""
