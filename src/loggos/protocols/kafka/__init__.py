"""The Kafka wire protocol: message schemas, their codec, error codes and a small blocking client."""
