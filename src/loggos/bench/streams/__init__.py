"""`loggos bench streams`: Loggos beside Apache Kafka, by one Kafka client with one set of settings."""
