"""`loggos topic` and `loggos group` need only the grants that the manual names, and cause no denial that is not their user's."""

from __future__ import annotations

import pytest

from loggos.analytics.decoding.schema_store import load_schema
from loggos.client import kafka_admin
from loggos.client.grants import make_grants
from loggos.client.mirror.cluster import MirrorCluster
from loggos.protocols.kafka.client import Kafka, KafkaFailure
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.kafka_settings import librdkafka_settings
from loggos.testing import start_cluster
from tests.cli.kit import error_line, loggos, loggos_json

pytestmark = pytest.mark.process


def add_user(secured, name, *grants):
    """Add a user with the grants of `loggos grant NAME SERVICE PREFIX [--op OPERATION]`, and return its profile."""
    profile = secured.add_user(name)
    added = [
        grant
        for service, prefix, *operations in map(str.split, grants)
        for grant in make_grants(name, service, prefix, operations, is_exact=False, is_deny=False)
    ]
    secured.api.call("grants/change", add=added)
    return profile


def profile_variable(secured, tmp_path, name, *grants):
    add_user(secured, name, *grants).save(tmp_path / name)
    return {"LOGGOS_PROFILE": str(tmp_path / name)}


def test_the_mirror_reads_without_a_right_on_any_group(secured):
    reader = add_user(secured, "no-groups", "topics no-groups read")
    address = secured.nodes[0]["kafka"]
    with Kafka(address, 300, secured.admin) as admin:
        kafka_admin.create(admin, "no-groups", 1, 1, {})
    with MirrorCluster(address, "placeholder", profile=reader) as cluster:
        assert not any(cluster.read("no-groups", {0: 0}, {0: 1}, transaction_wait_s=1))


def test_a_denial_names_the_missing_grant(secured, tmp_path):
    user = profile_variable(secured, tmp_path, "unentitled", "topics elsewhere")
    for command, grant in {
        "topic create held": "topics held --op create",
        "topic show held": "topics held",
        "topic send held --value 1": "topics held",
        "group show billing": "groups billing",
    }.items():
        assert f"`loggos grant unentitled {grant}" in error_line(*command.split(), code=1, **user)


def test_the_right_to_read_a_topic_gives_its_schema_and_no_other_setting(secured):
    reader = secured.add_user("only-read")
    secured.api.call("grants/change", add=[Grant("user:only-read", ResourceType.TOPIC, "typed", Operation.READ, True)])
    address = secured.nodes[0]["kafka"]
    with Kafka(address, 300, secured.admin) as admin:
        kafka_admin.create(admin, "typed", 1, 1, {"loggos.schema": '{"columns":"at_creation int"}'})
        kafka_admin.alter(admin, "typed", 0, {"loggos.schema": '{"columns":"afterwards int"}'}, ())
    assert load_schema("typed", address, librdkafka_settings(reader)).columns == "afterwards int"
    with Kafka(address, 300, reader) as kafka:
        both = {"resource_type": 2, "resource_name": "typed", "configuration_keys": ["loggos.schema", "retention.ms"]}
        assert kafka.any().ask("DescribeConfigs", {"resources": [both]}).results[0].error_code
        with pytest.raises(KafkaFailure, match="lacks the right"):
            kafka_admin.topic_schema(kafka, "other")
        with pytest.raises(KafkaFailure, match="lacks the right"):
            kafka_admin.alter(kafka, "typed", 0, {}, ["loggos.schema"])
    assert "at_creation int" in secured.log() and "afterwards int" in secured.log()


@pytest.mark.full
def test_each_command_works_with_its_natural_grant(secured, tmp_path):
    owner = profile_variable(secured, tmp_path, "cmd-owner", "streams cmd")
    writer = profile_variable(secured, tmp_path, "cmd-writer", "streams cmd write")
    reader = profile_variable(secured, tmp_path, "cmd-reader", "streams cmd read")
    loggos("topic", "create", "cmd", **owner)
    loggos("topic", "alter", "cmd", "--partitions", "2", "--set", "retention.ms=86400000", **owner)
    loggos("topic", "send", "cmd", stdin=b"one\n", **writer)
    assert [row["topic"] for row in loggos_json("topic", "ls", **reader)["topics"]] == ["cmd"]
    assert loggos_json("topic", "show", "cmd", **reader)["settings"] == {"retention.ms": "86400000"}
    assert loggos("topic", "tail", "cmd", "--group", "cmd", "--from", "earliest", "--quiet", "10", **reader).stdout == b"one\n"
    assert [row["group"] for row in loggos_json("group", "ls", **reader)["groups"]] == ["cmd"]
    loggos("group", "reset", "cmd", "--topic", "cmd", "--to", "earliest", **reader)
    assert sum(row["lag"] for row in loggos_json("group", "show", "cmd", **reader)["positions"]) == 1
    assert "audit denied: user=cmd-" not in secured.log()
    assert "in-sync replicas" in loggos_json("topic", "why", "cmd/0", **reader)["why"][0]
    assert "lacks the right delete" in error_line("topic", "rm", "cmd", "--yes", code=1, **reader)
    assert "loggos grant cmd-reader topics other" in error_line("topic", "show", "other", code=1, **reader)
    loggos("group", "rm", "cmd", "--yes", **owner)
    loggos("topic", "rm", "cmd", "--yes", **owner)


@pytest.mark.full
def test_topics_are_mirrored_in_and_out_with_the_grants_that_the_manual_names(secured, tmp_path):
    importer = profile_variable(secured, tmp_path, "importer", "streams copied", "streams loggos-mirror")
    exporter = profile_variable(secured, tmp_path, "exporter", "streams copied read")
    with start_cluster(kafka=True) as other:
        at_other = ["--kafka", other.kafka]
        loggos("topic", "create", "copied", "--set", "retention.bytes=1000000000", *at_other)
        loggos("topic", "send", "copied", *at_other, stdin=b"one\ntwo\n")
        loggos("group", "reset", "copied", "--topic", "copied", "--to", "1", *at_other)
        copied = b"copied %d records of 1 topic, and the offsets of 1 group\n"
        mirror = ["topic", "mirror", "copied", "--from", other.kafka]
        assert b"needs describe on the cluster" in loggos(*mirror, code=1, **importer).stderr
        loggos("grant", "importer", "cluster", "--op", "describe", "--profile", secured.admin_path)
        assert loggos(*mirror, **importer).stdout == copied % 0
        loggos("topic", "rm", "copied", "--yes", *at_other)
        assert loggos("topic", "mirror", "copied", "--to", other.kafka, **exporter).stdout == copied % 2
