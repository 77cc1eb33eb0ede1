"""The size, the metrics and the refusals of a database's pool."""

from itertools import pairwise

import pytest

from loggos.databases.postgres.health.backends import Backend
from loggos.databases.postgres.health.connections import freeing_remedy, holders_of, service_connections
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.pool.monitor import Waited, metrics_of
from loggos.databases.postgres.pool.program import find_pgbouncer
from loggos.databases.postgres.pool.schema_changes import ClientMemory, Column, Schema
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


ID, REAL_ID = Column("id", 23, -1), Column("id", 700, -1)
NAME, LONGER_NAME, TITLE = Column("name", 1043, 14), Column("name", 1043, 24), Column("title", 1043, 14)
PRICE = Column("price", 700, -1)


def schema(*columns):
    return Schema({"public.t": list(columns)} if columns else {}, [])


@pytest.mark.parametrize(
    ("steps", "is_outdated"),
    [
        ([(ID, NAME, PRICE)], False),
        ([(ID,)], False),
        ([(ID, LONGER_NAME)], False),
        ([(ID, TITLE)], False),
        ([(), (ID, NAME)], False),
        ([(REAL_ID, NAME)], True),
        ([(), (REAL_ID, NAME)], True),
        ([(ID, NAME, PRICE), (ID, PRICE)], True),  # for `SELECT *`
        ([(NAME,), (NAME, PRICE, REAL_ID)], True),
    ],
)
def test_only_a_result_with_other_types_disconnects_the_clients(steps, is_outdated):
    memory = ClientMemory()
    schemas = [schema(*columns) for columns in ((ID, NAME), *steps)]
    assert schemas[1].outdates_connections(schemas[0])
    found = [memory.is_outdated(former, present, [1]) for former, present in pairwise(schemas)]
    assert found == [False] * (len(steps) - 1) + [is_outdated]


def test_types_that_only_ended_tasks_have_seen_and_further_tables_change_nothing():
    memory = ClientMemory()
    assert not memory.is_outdated(schema(ID, NAME), schema(ID, NAME, PRICE), [1, 2])
    assert not memory.is_outdated(schema(ID, NAME, PRICE), schema(ID, PRICE), [3, 4])
    assert not schema(ID).outdates_connections(schema())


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
