"""`loggos bench streams` compares Loggos with Apache Kafka, using the same client and settings for both."""
