"""The size, the metrics and the refusals of a database's pool."""

import pytest

from loggos.databases.postgres.health.backends import Backend
from loggos.databases.postgres.health.connections import freeing_remedy, holders_of, service_connections
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.pool.monitor import Waited, metrics_of
from loggos.databases.postgres.pool.program import find_pgbouncer
from loggos.databases.postgres.pool.schema_changes import Schema
from loggos.fleet.managed.postgres.rules import pool_size


def test_all_pools_together_leave_half_of_the_connections():
    assert [pool_size(97, nodes, users) for nodes, users in ((1, 1), (3, 1), (3, 2), (7, 1))] == [48, 16, 8, 6]
    assert pool_size(22, 7, 4) == 1  # 0 would mean no limit


def row(active, waiting, servers):
    return {"cl_active": active, "cl_waiting": waiting, "sv_active": servers, "sv_idle": 0, "sv_used": 0, "sv_tested": 0}


def test_only_a_wait_for_a_full_pool_counts():
    before, after = Waited(0, 100), Waited(5, 140)
    assert metrics_of([row(20, 3, 16)], 16, before, after)["pool_waiting"] == 8
    assert metrics_of([row(20, 3, 16)], 16, before, Waited(5, 100))["pool_waiting"] == 3  # None of the waits has ended.
    without_primary = metrics_of([row(20, 30, 0), row(0, 0, 0)], 16, before, after)
    assert without_primary == {"pool_clients": 50, "pool_connections": 0, "pool_size": 16, "pool_waiting": 0}


INTEGER, REAL, TEXT, LONGER_TEXT = (23, -1), (700, -1), (1043, 14), (1043, 24)


@pytest.mark.parametrize(
    ("tables", "outdates_connections", "outdates_clients"),
    [
        ({"t": {1: INTEGER, 2: TEXT}, "further": {1: REAL}}, False, False),
        ({}, False, False),
        ({"t": {1: INTEGER, 2: TEXT, 3: REAL}}, True, False),
        ({"t": {1: INTEGER}}, True, False),
        ({"t": {1: INTEGER, 2: LONGER_TEXT}}, True, False),
        ({"t": {1: REAL, 2: TEXT}}, True, True),
        ({"t": {1: INTEGER, 3: REAL}}, True, True),
    ],
)
def test_only_another_type_disconnects_the_clients(tables, outdates_connections, outdates_clients):
    former = Schema({"t": {1: INTEGER, 2: TEXT}}, [])
    present = Schema(tables, [])
    assert (present.outdates_connections(former), present.outdates_clients(former)) == (outdates_connections, outdates_clients)


def holders(**counts):
    names = {"web": "shop.web pooled", "unnamed_in_pool": "pooled", "unnamed": "", "api": "shop.api task 1"}
    return holders_of([Backend(1, "app", names[name]) for name, count in counts.items() for _ in range(count)])


def test_the_connections_of_a_pool_do_not_limit_the_replicas_of_its_clients():
    replicas = {"shop.api": 1, "shop.jobs": 2, "shop.web": 1}
    found = service_connections(holders(web=30, unnamed_in_pool=18, unnamed=6, api=4), replicas)
    assert {each.service: each.per_replica for each in found} == {"shop.api": 4, "shop.jobs": 3, "shop.web": 0}


def test_the_remedy_for_exhausted_connections_is_the_pool():
    assert "Set `pool = true`" in freeing_remedy("shop.db", holders(api=97))
    assert "Have more of the applications connect to $DATABASE_POOLED_URL" in freeing_remedy("shop.db", holders(api=90, web=7))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("about", "reason"),
    [
        ("PgBouncer 1.18.0\nsystemd: yes", "PgBouncer 1.18.0 is too old for a pool, because prepared statements need 1.21"),
        ("PgBouncer 1.24.1", "built without systemd"),
        ("", "does not state its version"),
    ],
)
def test_an_unsuitable_pgbouncer_is_refused_by_name(tmp_path, about, reason):
    (tmp_path / "pgbouncer").write_text(f"#!/bin/sh\necho '{about}'\n")
    (tmp_path / "pgbouncer").chmod(0o755)
    with pytest.raises(DatabaseError, match=reason):
        find_pgbouncer(str(tmp_path))
