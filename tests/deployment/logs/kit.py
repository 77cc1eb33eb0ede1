"""Entries, applications and a stock consumer for the tests of topics of logs."""

from __future__ import annotations

import json
from typing import Any

from confluent_kafka import Consumer, KafkaException, TopicPartition

from loggos.fleet.logs.entries import Entry
from loggos.security.log_topics import log_topic
from loggos.security.profile import load_profile
from tests.fleet.running import DEADLINE_S, RunningFleet, service
from tests.waiting import wait_for


def entry(time_us: int, text: str = "", offset: int = 0, **fields: Any) -> Entry:
    defaults = {"task": 1 << 40, "stream": "stdout", "node": 1, "workload": "shop.web", "release": 1}
    return Entry(time_us=time_us, offset=offset, raw=text, **defaults | fields)


def release(live: RunningFleet, application: str, *command: str, **fields: Any) -> None:
    """Release an application with the one service `web`, and wait until that is done."""
    timing = {"healthy_ms": 1, "drain_ms": 100}
    live.apply(service(f"{application}.web", *command, application=application, timing=timing, **fields))
    wait_for(lambda: live.call("app.show", application=application)["application"]["latest"]["state"] == "done", "the release")


def kafka_settings(live: RunningFleet, profile: str = "") -> dict[str, Any]:
    settings = {"bootstrap.servers": live.cluster.kafka, "log_level": 0}
    if path := profile or live.cluster.profile:
        user = load_profile(path)
        signed_in = {"sasl.mechanism": "PLAIN", "sasl.username": user.user, "sasl.password": user.secret}
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.pem": user.ca, **signed_in}
    return settings


def consumed(live: RunningFleet, application: str, profile: str = "") -> list[dict[str, Any]]:
    """Return the values of an application's topic as librdkafka reads them, each with its partition and timestamp."""
    name = log_topic(application)
    consumer = Consumer({**kafka_settings(live, profile), "group.id": f"{name}.test", "enable.partition.eof": True})
    try:
        unread = set(consumer.list_topics(name, DEADLINE_S).topics[name].partitions)
        consumer.assign([TopicPartition(name, number, -2) for number in unread])
        found = []
        while unread:
            message = consumer.poll(DEADLINE_S)
            assert message is not None, f"partitions {unread} were not read to their end"
            if (error := message.error()) is None:
                found.append({**json.loads(message.value()), "partition": message.partition(), "ms": message.timestamp()[1]})
            elif error.name() == "_PARTITION_EOF":
                unread.discard(message.partition())
            elif error.name() == "TOPIC_AUTHORIZATION_FAILED":
                raise KafkaException(error)
        return found
    finally:
        consumer.close()
