"""Znodes, and the recipes that are built on them."""

from __future__ import annotations

from itertools import batched
from typing import Final

from bench.commands.sweep.case import Case, Expect, Site, Stock, Subject, command, for_all, item, items, page

_BATCH: Final = 500
_BRANCHES: Final = 40
_KAZOO: Final = """python - <<END
import os
from kazoo.client import KazooClient
from loggos.security.kazoo_tls import kazoo_options
from loggos.security.profile import load_profile
client = KazooClient(os.environ["LOGGOS_CLUSTER"], **kazoo_options(load_profile(os.environ["LOGGOS_PROFILE"])))
client.start()
def tree(path):
    print(path)
    for child in sorted(client.get_children(path)):
        tree(path + "/" + child)
{}
client.stop()
END"""


def _kazoo(statement: str) -> Stock:
    return Stock("kazoo", "bash", _KAZOO.format(statement))


def _create(site: Site, paths: list[str]) -> None:
    for parent in {path.rpartition("/")[0] for path in paths}:
        site.cluster.kazoo.ensure_path(parent)
    for batch in batched(paths, _BATCH, strict=False):
        transaction = site.cluster.kazoo.transaction()
        for path in batch:
            transaction.create(path, b"value")
        assert transaction.commit() == list(batch)


def _tree(root: str, numbers: range) -> list[str]:
    return [f"{root}/branch-{number % _BRANCHES}/{item(number)}" for number in numbers]


def _add_znodes(site: Site, numbers: range) -> None:
    site.start_other_cluster()
    _create(site, [*_tree("/tree", numbers), *(f"/flat/{item(number)}" for number in numbers)])


def _drain(site: Site, size: int) -> list[str]:
    queue = site.cluster.queue("/work", str)
    values = []
    for _ in range(size):
        with queue.get(timeout=30) as entry:
            values.append(entry.value)
    return values


def _fill(site: Site, size: int, path: str = "/work") -> None:
    for batch in batched(items(size), _BATCH, strict=False):
        site.cluster.queue(path, str).put_all(batch)


def _entries(site: Site, _: int) -> int:
    size = site.cluster.queue("/filled").qsize()
    site.shell("loggos znode rm -r /filled/entries")
    return size


def _add_locks(site: Site, numbers: range) -> None:
    cluster = site.cluster
    for_all(lambda number: cluster.lock(f"/locks/{item(number)}").acquire(), numbers)


def _add_members(site: Site, numbers: range) -> None:
    site.cluster.kazoo.ensure_path("/party")
    for_all(lambda name: site.cluster.kazoo.create(f"/party/{name}", f'"{name}"'.encode(), ephemeral=True), map(item, numbers))


def _members(site: Site, _: int) -> object:
    with site.connect() as cluster:
        return cluster.members("/party").value


SUBJECTS: Final = (
    Subject(
        "znodes",
        300,
        _add_znodes,
        (
            command("znode ls /flat", stock=_kazoo('print(*sorted(client.get_children("/flat")))')),
            command("znode tree /tree", stock=_kazoo('tree("/tree")')),
            Case(
                "znode rm -r",
                "loggos znode rm -r /doomed/tree",
                Expect.NONE,
                before=lambda site, size: _create(site, _tree("/doomed/tree", range(size))),
                result="loggos znode tree /doomed",
                stock=_kazoo('client.delete("/doomed/tree", recursive=True)'),
            ),
            Case(
                "znode mirror",
                "loggos znode mirror /tree --to $OTHER_HOSTS",
                before="on_other znode create -p /tree/exists; on_other znode rm -r /tree",
                result="on_other znode tree /tree",
            ),
            page("/znodes?path=/flat"),
        ),
    ),
    Subject(
        "queue-entries",
        50,
        lambda *_: None,
        (
            Case("Queue.put_all", lambda site, size: _fill(site, size, "/filled"), Expect.TOTAL, result=_entries),
            Case("Queue.get", _drain, before=_fill),
        ),
    ),
    Subject("members", 100, _add_members, (Case("Cluster.members", _members),)),
    Subject("locks", 50, _add_locks, (command("lock ls /locks"), page("/locks"))),
)
