"""The streams service: replicated topics that any Kafka client can use."""
