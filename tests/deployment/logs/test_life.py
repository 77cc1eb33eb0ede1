"""What the leader and a drain do with a topic of logs."""

from loggos.deployment.logs.retention import log_topic_changes, topic_settings
from loggos.fleet.logs.policy import DEFAULT_RETENTION
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.specs.workloads import LogRetention
from loggos.fleet.state.applications import Application
from loggos.fleet.state.table_rows import FleetNode, NodeOffer
from loggos.security.log_topics import log_topic
from loggos.streams.topics.creation import TopicSpec, plan_topic
from tests.streams.topics.test_rebalancing import ZonedBrokers

SETTINGS = topic_settings(DEFAULT_RETENTION)


def create(cluster, application, settings):
    spec = TopicSpec(log_topic(application), 3, 3, settings=settings.items(), is_from_shipper=True)
    for command in plan_topic(cluster.topics, cluster.layout.racks, spec, application.encode().ljust(16)):
        cluster.apply(cluster.streams, command)


def test_the_leader_corrects_the_retention_and_deletes_only_the_nodes_own_topics_of_removed_applications():
    cluster = ZonedBrokers("", "", "")
    create(cluster, "shop", SETTINGS | {"retention.ms": "1", "min.insync.replicas": "3"})
    create(cluster, "removed", SETTINGS)
    create(cluster, "of-a-user", {"retention.ms": "1"})
    fleet = FleetStateMachine()
    fleet.applications.put(Application("shop"))
    for command in log_topic_changes(cluster.topics, fleet):
        cluster.apply(cluster.streams, command)
    assert {topic.name: {each.name: each.value for each in topic.settings} for topic in cluster.topics.topics} == {
        log_topic("shop"): SETTINGS | {"min.insync.replicas": "3"},
        log_topic("of-a-user"): {"retention.ms": "1"},
    }
    assert log_topic_changes(cluster.topics, fleet) == []


def test_all_topics_of_logs_share_a_tenth_of_the_smallest_disk():
    cluster = ZonedBrokers("", "", "")
    fleet = FleetStateMachine()
    for node, disk_mib in enumerate([0, 90_000, 30_000], 1):
        fleet.nodes.put(FleetNode(node, 1, NodeOffer("host", 1_000, 1_024, disk_mib=disk_mib)))
    for application, size_mib in ("small", 600), ("large", 1 << 30), ("larger", 1 << 40):
        create(cluster, application, SETTINGS)
        fleet.applications.put(Application(application, logs=LogRetention(size_mib=size_mib)))
    for command in log_topic_changes(cluster.topics, fleet):
        cluster.apply(cluster.streams, command)
    limits = [each.value for topic in cluster.topics.topics for each in topic.settings if each.name == "retention.bytes"]
    assert sorted(int(limit) >> 20 for limit in limits) == [200, 400, 400]


def test_a_drain_needs_no_consent_to_reduce_the_replicas_of_logs():
    cluster = ZonedBrokers("", "", "")
    create(cluster, "shop", SETTINGS)
    assert not cluster.survey(3).refusal
    cluster.drain(3)
    cluster.settle()
    assert cluster.load() == {1: 3, 2: 3} and cluster.progress(3).can_remove
