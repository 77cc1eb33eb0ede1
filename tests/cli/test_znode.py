"""`loggos znode`, as processes against a real cluster."""

from __future__ import annotations

import base64
import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

from loggos.client import VersionChanged
from loggos.client.znode_etags import delete_if_match, etag_of, set_if_match
from loggos.client.znodes import PIPELINED_MAX
from loggos.testing import Cluster, start_cluster
from tests.cli.kit import DEADLINE_S, LOGGOS, environment, error_line, kazoo_client, loggos, loggos_json

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with start_cluster() as cluster:
        yield cluster


@pytest.fixture
def at(cluster: Cluster) -> tuple[str, str]:
    return "--cluster", cluster.hosts


@contextmanager
def watching(hosts: str, path: str, count: int) -> Iterator[Iterator[dict[str, object]]]:
    """The events of a watch, which must end by itself."""
    words = [*LOGGOS, "znode", "watch", path, "--count", str(count), "--json", "--cluster", hosts]
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=environment()) as process:
        try:
            assert process.stdout is not None
            yield map(json.loads, process.stdout)
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()


def test_a_znode_is_created_read_changed_and_deleted(at: tuple[str, str]) -> None:
    assert "Add --parents" in error_line("znode", "create", "/app/config", *at, code=1)
    assert loggos("znode", "create", "-p", "/app/config", "green", *at).stdout == b"/app/config\n"
    assert "already exists" in error_line("znode", "create", "/app/config", *at, code=1)
    assert loggos_json("znode", "set", "/app/config", "blue", "--version", "0", *at)["version"] == 1
    assert "differs from --version" in error_line("znode", "set", "/app/config", "red", "--version", "0", *at, code=1)
    found = loggos_json("znode", "get", "/app/config", *at)
    assert (found["value"], found["version"], found["bytes"]) == ("blue", 1, 4)
    assert loggos_json("znode", "create", "/app/n-", "--sequential", *at) == {"path": "/app/n-0000000001"}
    assert loggos("znode", "ls", "/app", *at).stdout == b"config\nn-0000000001\n"
    assert "Add --recursive" in error_line("znode", "rm", "/app", *at, code=1)
    assert loggos_json("znode", "rm", "-r", "/app", *at) == {"path": "/app", "deleted": 3}
    assert error_line("znode", "get", "/app", *at, code=1).startswith("loggos: znode /app does not exist")


def test_every_byte_of_a_value_survives(at: tuple[str, str]) -> None:
    value = bytes(range(256))
    loggos("znode", "create", "/binary", "-", *at, stdin=value)
    assert loggos("znode", "get", "/binary", *at).stdout == value
    assert base64.b64decode(loggos_json("znode", "get", "/binary", *at)["value_base64"]) == value
    assert b"larger than" in loggos("znode", "set", "/binary", "-", *at, stdin=bytes(2_000_000), code=2).stderr


def test_a_tree_shows_what_an_acl_hides(cluster: Cluster, at: tuple[str, str]) -> None:
    with kazoo_client(cluster.hosts) as client:
        client.create("/tree/a/deep", makepath=True)
        client.create("/tree/b", b"secret", acl=[make_digest_acl("ops", "pw", all=True)])
    assert loggos("znode", "tree", "/tree", *at).stdout == b"/tree\n  a\n    deep\n  b  (not readable)\n"
    shallow = loggos_json("znode", "tree", "/tree", "--depth", "1", *at)
    assert shallow == {"paths": ["/tree", "/tree/a", "/tree/b"], "unreadable": ["/tree/b"]}
    assert "--auth" in error_line("znode", "get", "/tree/b", *at, code=1)
    assert loggos("znode", "get", "/b", "--cluster", f"{cluster.hosts}/tree", LOGGOS_AUTH="ops:pw").stdout == b"secret"


def test_a_tree_wider_than_the_pipeline_is_shown_in_order_and_deleted(cluster: Cluster, at: tuple[str, str]) -> None:
    paths = ["/wide", "/wide/a", *(f"/wide/a/{number:03}" for number in range(PIPELINED_MAX + 50)), "/wide/a-b", "/wide/a-b/c"]
    with kazoo_client(cluster.hosts) as client:
        transaction = client.transaction()
        for path in paths:
            transaction.create(path)
        transaction.commit()
        assert loggos_json("znode", "tree", "/wide", *at)["paths"] == paths
        assert loggos_json("znode", "rm", "-r", "/wide", *at)["deleted"] == len(paths)
        assert client.exists("/wide") is None


@pytest.mark.parametrize("words", ["get relative", "ls /a/../b", "rm -r /", "rm -r /a --version 1", "get /a --auth name"])
def test_invalid_input_is_a_usage_error(at: tuple[str, str], words: str) -> None:
    error_line("znode", *words.split(), *at, code=2)


def test_a_version_that_the_protocol_cannot_carry_is_a_usage_error(at: tuple[str, str]) -> None:
    assert b"--version" in loggos("znode", "set", "/a", "x", "--version", str(2**31), *at, code=2).stderr


def test_a_watch_follows_a_znode_from_before_its_creation_to_its_deletion(cluster: Cluster) -> None:
    with kazoo_client(cluster.hosts) as client, watching(cluster.hosts, "/watched", 5) as events:
        assert next(events) == {"event": "absent", "path": "/watched"}
        client.create("/watched", b"1")
        assert next(events) == {"event": "created", "path": "/watched", "value": "1", "version": 0, "children": []}
        client.set("/watched", b"2")
        assert next(events) == {"event": "changed", "path": "/watched", "value": "2", "version": 1, "children": []}
        client.create("/watched/child")
        assert next(events)["children"] == ["child"]
        client.delete("/watched/child")
        assert next(events)["event"] == "children"
        client.delete("/watched")
        assert next(events) == {"event": "deleted", "path": "/watched"}


def test_a_watch_survives_a_restart_of_its_node() -> None:
    with start_cluster() as cluster, watching(cluster.hosts, "/later", 1) as events:
        assert next(events)["event"] == "absent"
        faults = cluster.faults
        faults.kill(1)
        faults.heal()
        with kazoo_client(cluster.hosts) as client:
            client.create("/later")
        assert next(events)["event"] == "created"


def test_an_etag_guards_against_every_change_and_a_second_creation(cluster: Cluster) -> None:
    at = "--cluster", f"{cluster.hosts}/etags"  # with a chroot
    with kazoo_client(cluster.hosts) as client:
        client.create("/etags/a/b", b"first", makepath=True)
        znode, tree = loggos_json("znode", "get", "/a/b", *at)["etag"], loggos_json("znode", "tree", "/a", *at)["etag"]
        client.delete("/etags/a/b")
        client.create("/etags/a/b", b"second")
        for words in f"set /a/b x --if-match {znode}", f"rm /a/b --if-match {znode}", f"rm -r /a --if-match {tree}":
            assert "changed meanwhile" in error_line("znode", *words.split(), *at, code=1)
        assert client.get("/etags/a/b")[0] == b"second"
    znode = loggos_json("znode", "get", "/a/b", *at)["etag"]
    assert loggos_json("znode", "set", "/a/b", "x", "--if-match", znode, *at)["version"] == 1
    tree = loggos_json("znode", "tree", "/a", *at)["etag"]
    assert loggos_json("znode", "rm", "-r", "/a", "--if-match", tree, *at)["deleted"] == 2


@pytest.mark.parametrize("change", ["create", "add child"])
def test_a_change_between_the_last_read_and_the_write_is_noticed(cluster: Cluster, change: str) -> None:
    class Overtaken(KazooClient):
        def transaction(self) -> Any:
            if change == "create":
                self.delete(path)
            self.create(path if change == "create" else f"{path}/child")
            return super().transaction()

    with closing(Overtaken(cluster.hosts)) as client, ExitStack() as stack:
        client.start()
        stack.callback(client.stop)
        path = client.create(f"/overtaken by {change}")
        with pytest.raises(VersionChanged):
            delete_if_match(client, path, etag_of([client.exists(path)]), recursive=True)
        if change == "create":
            with pytest.raises(VersionChanged):
                set_if_match(client, path, b"x", etag_of([client.exists(path)]))
        assert client.get(path)[0] == b""


def test_a_value_of_100_megabytes_is_refused_with_the_limit(at: tuple[str, str]) -> None:
    for verb in "create", "set":
        assert b"1,000,000 bytes" in loggos("znode", verb, "/huge", "-", *at, stdin=bytes(100_000_000), code=2).stderr
