"""Settings: what is read and written, and that neither lost replies, lost sessions nor killed servers show an older state."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
import pytest

from loggos.base.errors import ClientError
from loggos.client import Cluster, ConfigError, ConnectError, OutcomeUnknown, VersionChanged
from tests.client.providers import Servers
from tests.client.proxy import CREATE, SET, Proxy
from tests.client.test_lock import end_session
from tests.waiting import wait_for

Connect = Callable[..., Cluster]


@dataclass
class Shop:
    limit: int = 100
    banner: str = ""


class Strict(msgspec.Struct, rename="camel"):
    rate_limit: Annotated[int, msgspec.Meta(ge=1)]
    hosts: list[str] = []


def test_reads_like_a_dict_and_follows_others(connect: Connect, path: str) -> None:
    one, two = connect().config(path), connect().config(path)
    assert dict(one) == {} and one.version == -1 and one.get("limit", 5) == 5
    one.update(limit=1, banner="hello")
    assert one["limit"] == 1 and dict(one) == {"limit": 1, "banner": "hello"} and one.version == 0
    wait_for(lambda: two.version == 0)
    assert two["banner"] == "hello" and len(two) == 2 and "limit" in two
    two.update({"limit": 2, "a key.with-signs": [1, {"b": None}]})
    two.remove("banner")
    wait_for(lambda: one.version == 2)
    assert dict(one.value) == {"limit": 2, "a key.with-signs": [1, {"b": None}]}
    with pytest.raises(KeyError):
        one["banner"]


def test_bound_to_a_type(connect: Connect, path: str) -> None:
    cluster = connect()
    shop = cluster.config(path, Shop)
    assert shop.value == Shop() and shop["limit"] == 100  # nothing is stored: the type's own defaults
    cluster.config(path).update(limit=5, later="from a later release")
    wait_for(lambda: shop.value.limit == 5)
    shop.update(banner="hello")
    assert shop.value == Shop(5, "hello") and dict(shop) == {"limit": 5, "banner": "hello"}
    shop.replace(Shop(6, "all"))
    shop.remove("limit")
    assert shop.value == Shop(100, "all")
    assert msgspec.json.decode(cluster.kazoo.get(path)[0]) == {"banner": "all", "later": "from a later release"}


def test_a_value_that_fails_validation_is_not_written(connect: Connect, path: str) -> None:
    cluster = connect()
    shop, strict = cluster.config(path, Shop), cluster.config(path, Strict)
    with pytest.raises(ConfigError, match=r"not all have a default .*rateLimit"):
        strict["hosts"]
    strict.replace(Strict(5, ["a"]))
    assert strict.value == Strict(5, ["a"]) and strict["rate_limit"] == 5
    refusals: list[tuple[dict[str, Any], str]] = [
        ({"rate_limit": "5"}, "rateLimit: expected int, got str"),
        ({"rate_limit": 0}, "rateLimit: expected int >= 1"),
        ({"hosts": ["a", 1]}, r"hosts\[1\]: expected str, got int"),
        ({"rate_limits": 1}, "unknown setting 'rate_limits'; use rate_limit"),
        ({"hosts": object()}, "cannot serialize the value as JSON"),
        ({"hosts": ["x" * 1_000_000]}, "znode limit of 1,000,000"),
    ]
    for change, words in refusals:
        with pytest.raises(ConfigError, match=f"nothing was written to {path}.*{words}"):
            strict.update({"hosts": ["b"], **change})
    assert strict.value == Strict(5, ["a"]) and strict.version == 0
    assert shop.value == Shop()
    with pytest.raises(ClientError, match="use a dataclass"):
        cluster.config(path, int)


def test_a_bad_value_is_reported_and_the_last_good_one_stays(connect: Connect, path: str) -> None:
    cluster = connect()
    shop = cluster.config(path, Shop)
    shop.update(limit=5)
    received: list[Shop] = []
    shop.watch(received.append)
    for number, bad in enumerate((b'{"limit": "6"}', b"{", b"[1]", b"\xff"), 1):
        cluster.kazoo.set(path, bad)
        wait_for(lambda: shop.version == number)  # noqa: B023
        assert isinstance(shop.error, ConfigError) and path in str(shop.error)
        assert shop.value == Shop(5)
    with pytest.raises(ConfigError, match="JSON"):
        shop.update(limit=7)  # there is no object whose other settings could be kept
    cluster.kazoo.set(path, b'{"limit": 8}')
    wait_for(lambda: shop.error is None)
    assert shop.value == Shop(8)
    wait_for(lambda: len(received) == 2)
    assert received == [Shop(5), Shop(8)]


def test_changes_by_many_at_once_are_not_lost(connect: Connect, path: str) -> None:
    clusters = [connect(), connect()]

    def work(cluster: Cluster, number: int) -> None:
        settings = cluster.config(path)
        for turn in range(5):
            settings.update({f"a{number}": turn, f"b{number}": turn})
            assert settings[f"a{number}"] == turn

    threads = [threading.Thread(target=work, args=(clusters[number % 2], number)) for number in range(4)]
    for thread in threads:
        thread.start()
    whole = True
    for value in connect().config(path).changes():
        whole &= all(value.get(f"a{number}") == value.get(f"b{number}") for number in range(4))
        if len(value) == 8 and set(value.values()) == {4}:
            break
    for thread in threads:
        thread.join(60)
    assert whole
    wait_for(lambda: clusters[0].config(path).version == 19)  # it may hear of the last one later than others


def test_replace_only_over_the_version_that_was_read(connect: Connect, path: str) -> None:
    settings = connect().config(path)
    settings.replace({"a": 1}, version=-1)
    with pytest.raises(VersionChanged, match="its version is 0, not -1"):
        settings.replace({"a": 1}, version=-1)
    settings.replace({"b": 2}, version=settings.version)
    assert settings.value == {"b": 2}


def test_lost_replies_apply_a_change_once(connect: Connect, proxy: Proxy, path: str) -> None:
    settings = connect(proxy.hosts).config(path)
    proxy.lose_reply_to(CREATE)
    settings.update(a=1)
    assert proxy.lost == 1 and settings.version == 0
    proxy.lose_reply_to(SET)
    settings.update(a=2)
    assert proxy.lost == 2 and settings.version == 1
    proxy.lose_request(SET)
    settings.replace({"a": 3}, version=1)
    assert proxy.lost == 3 and settings.version == 2 and settings.value == {"a": 3}


def test_a_write_that_cannot_be_verified_after_a_lost_reply_raises_outcome_unknown(
    connect: Connect, proxy: Proxy, path: str
) -> None:
    one, two = connect(proxy.hosts), connect().config(path)
    settings = one.config(path)
    settings.update(a=1)
    errors: list[Exception] = []

    def write() -> None:
        try:
            settings.update(a=2)
        except OutcomeUnknown as error:
            errors.append(error)

    proxy.lose_reply_to(SET, then_refuse=True)
    writer = threading.Thread(target=write)
    writer.start()
    wait_for(lambda: two.get("a") == 2)
    two.update(a=3)
    two.update(a=4)
    proxy.heal()
    writer.join(60)
    assert len(errors) == 1 and two["a"] == 4


def test_no_older_state_after_lost_connections_sessions_and_servers(
    connect: Connect, proxy: Proxy, zookeeper_servers: Servers, hosts: str, path: str
) -> None:
    writer, reader = connect().config(path), connect(proxy.hosts)
    followed = reader.config(path)
    seen: list[int] = []
    followed.watch(lambda value: seen.append(value.get("turn", 0)))

    def turn(number: int) -> None:
        writer.update(turn=number)
        wait_for(lambda: followed.get("turn") == number, deadline_s=40)

    turn(1)
    proxy.cut(refuse=True)
    writer.update(turn=2)
    assert followed["turn"] == 1
    proxy.heal()
    wait_for(lambda: followed["turn"] == 2, deadline_s=40)
    end_session(reader, hosts)
    turn(3)
    zookeeper_servers.crash(int(hosts.split(",")[0].rsplit(":", 1)[1]))
    turn(4)
    wait_for(lambda: seen[-1] == 4)
    assert seen == sorted(set(seen))


def test_deleted_settings_are_followed_too(connect: Connect, path: str) -> None:
    cluster = connect()
    shop = cluster.config(path, Shop)
    shop.update(limit=1)
    cluster.kazoo.delete(path)
    wait_for(lambda: shop.value == Shop())
    assert shop.version == -1
    shop.update(banner="again")
    assert shop.value == Shop(banner="again")


def test_a_callback_that_fails_stops_nobody(connect: Connect, path: str) -> None:
    settings = connect().config(path)
    received: list[Mapping[str, Any]] = []
    settings.watch(lambda value: value["none"])

    @settings.watch
    def receive(value: Mapping[str, Any]) -> None:
        received.append(value)

    settings.update(a=1)
    settings.update(a=2)
    wait_for(lambda: bool(received) and received[-1] == {"a": 2})


def test_closing_the_client_ends_a_configs_changes_and_makes_it_unusable(connect: Connect, path: str) -> None:
    cluster = connect()
    settings = cluster.config(path)
    assert cluster.config(path) is settings
    received = []
    waiter = threading.Thread(target=lambda: received.extend(settings.changes()))
    waiter.start()
    wait_for(lambda: received == [{}])
    cluster.close()
    waiter.join(60)
    assert not waiter.is_alive()
    with pytest.raises(ConnectError, match="closed"):
        settings["a"]  # it would be an old one
    with pytest.raises(ConnectError, match="closed"):
        settings.update(a=1)
    with pytest.raises(ConnectError, match="closed"):
        cluster.config(path)
