"""The limits and the queue of the proxy."""
