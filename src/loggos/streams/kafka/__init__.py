"""The Kafka server: client connections, and the handler of each request."""
