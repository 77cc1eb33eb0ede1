"""Writes a record whose headers confluent-kafka cannot read."""

from contextlib import closing

from kafka import KafkaProducer


class _Latin1(str):
    def encode(self, *_):
        return super().encode("latin-1")


def write_with_latin1_header(servers, topic, value):
    with closing(KafkaProducer(bootstrap_servers=servers)) as producer:
        producer.send(topic, value, headers=[(_Latin1("é"), b"1")]).get(60)
