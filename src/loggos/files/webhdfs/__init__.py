"""WebHDFS: HTTP, its parameters, and one function for each operation."""
