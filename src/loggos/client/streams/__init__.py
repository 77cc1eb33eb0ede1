"""Topics for Python programs, on Loggos and on Apache Kafka. Requires confluent-kafka: `pip install 'loggos[streams]'`."""
