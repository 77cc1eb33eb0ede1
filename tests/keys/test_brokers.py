"""Settings that are changed while the brokers run."""

import re
from pathlib import Path

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.restore import topic_settings
from loggos.streams.topics.broker_settings import ALL_BROKERS, check_broker_settings
from loggos.streams.topics.settings import settings_of
from loggos.streams.topics.table_rows import BrokerSettings, Setting
from loggos.testing import start_cluster
from tests.cli.kit import loggos
from tests.streams.groups.kit import TOPIC, driver, machine_of
from tests.streams.kafka.raw import Raw
from tests.streams.log.test_batch_validation import batch
from tests.waiting import wait_for

PAGE = (Path(__file__).parents[2] / "docs/reference/configuration.md").read_text("utf-8")
DEFAULTS = re.findall(r"^\| `(\S+)` \| `(\S+)` \| The default for `(\S+)`", PAGE, re.M)
OTHER_VALUES = {"producer": "gzip", "0.5": "0.25", "delete": "compact", "CreateTime": "LogAppendTime", "false": "true"}


@pytest.mark.parametrize(("name", "default", "topic_name"), DEFAULTS)
def test_a_broker_setting_acts_as_its_topic_setting(name, default, topic_name):
    value = OTHER_VALUES.get(default, "2000000")
    topics = machine_of(driver()).topics
    topics.broker_settings.put(BrokerSettings(ALL_BROKERS, check_broker_settings(ALL_BROKERS, [(name, value)])))
    assert topic_settings(topics, TOPIC, 1) == settings_of((Setting(topic_name, value),)) != settings_of(())


@pytest.mark.process
def test_writes_need_min_insync_replicas():
    def produce(node):
        data = [{"name": "orders", "partition_data": [{"index": 0, "records": bytes(batch())}]}]
        with Raw(node["kafka"]) as connection:
            response = connection.request("Produce", 3, {"acks": -1, "timeout_ms": 30_000, "topic_data": data})
        return response.responses[0].partition_responses[0].error_code

    with start_cluster(3, kafka=True) as cluster:
        survivors = cluster.nodes[:2]
        address = ("--cluster", survivors[0]["zookeeper"])
        loggos("topic", "create", "orders", "--set", "min.insync.replicas=3", *address)
        cluster.faults.kill(3)
        wait_for(lambda: Code.NOT_ENOUGH_REPLICAS in map(produce, survivors), "a rejection")
        loggos("topic", "alter", "orders", "--set", "min.insync.replicas=2", *address)
        wait_for(lambda: Code.NONE in map(produce, survivors), "an acknowledgement")
