"""The WebHDFS server: HTTP, request parameters, and one function for each operation."""
