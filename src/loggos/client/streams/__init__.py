"""Topics for Python programs, on Loggos and on Apache Kafka. They need the extra `streams`."""
