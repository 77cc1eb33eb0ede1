"""Files as buckets and objects: the operations behind S3, without HTTP. docs/internals/objects.md explains them."""
