"""What a database's specification may contain, and how it may change."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

VERSION_MIN: Final = 14
LEADER_TTL_S: Final = 20  # of Patroni's leader lock, and the least that it accepts
RETENTION_DAYS: Final = 7
ARCHIVE_TIMEOUT_S: Final = 45  # the longest that a commit waits for its WAL segment to be closed
MAX_CONNECTIONS: Final = 100  # PostgreSQL's default, like the two below
_RESERVED: Final = {"superuser_reserved_connections": 3, "reserved_connections": 0}
REPLICAS_MAX: Final = 7  # each standby needs one of the primary's 10 WAL senders, and another while it is cloned
# Patroni takes these only from ZooKeeper, because they must be the same on all instances. It ignores a value below the minimum.
SHARED_MINIMUMS: Final = {
    "max_connections": 25,
    "max_locks_per_transaction": 32,
    "max_prepared_transactions": 0,
    "max_replication_slots": 4,
    "max_wal_senders": 3,
    "max_worker_processes": 2,
}
SHARED_SETTINGS: Final = (*SHARED_MINIMUMS, "track_commit_timestamp", "wal_keep_size", "wal_level")
_MANAGED: Final = re.compile(
    r"port|listen_addresses|unix_socket_\w+|cluster_name|data_directory|\w+_file|include\w*|ssl|password_encryption"
    r"|fsync|full_page_writes|wal_log_hints|hot_standby|synchronous_standby_names|primary_\w+"
    r"|archive_(mode|command|library)|restore_command|recovery_(target\w*|min_apply_delay)"
)


def setting_problem(name: str, value: str) -> str:
    """Return why a database cannot have this setting, or "". The nodes' PostgreSQL checks the rest."""
    if not re.fullmatch(r"[a-z_][a-z0-9_.]*", name) or not value.isprintable():
        return 'this is not a setting of PostgreSQL: write it like work_mem = "8MB"'
    if _MANAGED.fullmatch(name):
        return "Loggos manages this setting: remove it"
    if name == "synchronous_commit" and value not in ("on", "remote_apply"):
        return "acknowledged commits could be lost: remove it, and use SET in the transactions that may be lost"
    if name == "wal_level" and value not in ("replica", "logical"):
        return 'backups and standbys need "replica" or "logical"'
    if name in SHARED_MINIMUMS and not (re.fullmatch("[0-9]{1,9}", value) and int(value) >= SHARED_MINIMUMS[name]):
        return f"must be a whole number of at least {SHARED_MINIMUMS[name]}"
    return ""


def client_connections(settings: Mapping[str, str]) -> int:
    """Return how many connections a database with these settings allows before it admits only the superuser."""

    def number(name: str, default: int) -> int:
        value = settings.get(name, "")
        return int(value) if re.fullmatch("[0-9]{1,9}", value) else default

    return number("max_connections", MAX_CONNECTIONS) - sum(number(name, default) for name, default in _RESERVED.items())


def pool_size(connections: int, nodes: int, users: int) -> int:
    """Return how many of a database's `connections` one node's pool may open for each of its users.

    All pools together get half, and the rest is left for the direct address.
    """
    return max(connections // (2 * max(nodes, 1) * max(users, 1)), 1)


def version_change_problem(name: str, present: int, wanted: int) -> str:
    """Return why a fleet file cannot name the `wanted` major version for data of the `present` one, or "". 0 stands for any."""
    if not present or wanted in (0, present):
        return ""
    upgrade = f"run `loggos db upgrade {name} --to {wanted}` first, or " if wanted > present else ""
    return f"its data needs PostgreSQL {present}, not {wanted}: {upgrade}write version = {present}"
