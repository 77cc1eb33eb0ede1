"""What a node's configuration says of streams is what its clients meet."""

from __future__ import annotations

import pytest

from loggos.protocols.kafka.client import Kafka, KafkaFailure
from loggos.protocols.kafka.errors import Code
from tests.chaos.streams.brokers import Brokers
from tests.waiting import wait_for

BROKER = 4  # among the kinds of things that have settings


class Hasty(Brokers):
    def configuration(self, node, coordination):
        return super().configuration(node, coordination) + "session_ms_min = 1000\n"


def serves(servers):
    try:
        with Kafka(servers) as kafka:
            return bool(kafka.brokers())
    except KafkaFailure:
        return False


@pytest.mark.process
def test_the_minimum_session_timeout_is_configurable(tmp_path):
    with Hasty.running(tmp_path, 1) as brokers:
        wait_for(lambda: serves(brokers.servers), "a broker")
        with Kafka(brokers.servers) as kafka:
            join = {"group_id": "g", "protocol_type": "consumer", "protocols": [{"name": "range", "metadata": b""}]}
            reported = [kafka.any().ask("JoinGroup", {**join, "session_timeout_ms": ms}).error_code for ms in (999, 1_000)]
            wanted = {"resource_type": BROKER, "resource_name": "1", "configuration_keys": None}
            (described,) = kafka.any().ask("DescribeConfigs", {"resources": [wanted]}).results
    assert [code == Code.INVALID_SESSION_TIMEOUT for code in reported] == [True, False]
    settings = {each.name: each.value for each in described.configs}
    assert settings["group.min.session.timeout.ms"] == "1000"
    assert settings["advertised.listeners"] == f"PLAINTEXT://{brokers.servers}"
