"""Who blocks whom and who holds the connections, from lists of sessions. test_probe.py reads them from a PostgreSQL."""

import io
import shlex
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.databases.postgres.health.backends import PROBE, Backend
from loggos.databases.postgres.health.connections import freeing_remedy, holders_of, holders_sentence, service_connections
from loggos.databases.postgres.health.locks import RESOURCE, LockWatch, lock_finding, lock_sessions
from loggos.databases.postgres.health.refusals import WINDOW_S, Refusals
from loggos.fleet.export.bundle import export
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.managed.views import ServiceConnections
from loggos.fleet.resources.assessment import assess
from loggos.fleet.specs.lock_timeout import has_lock_timeout

REPORT = Backend(1, "app", "shop.report task 7", "idle in transaction", open_s=90, query="SELECT 'secret' FROM orders")
MIGRATION = Backend(2, "app", "shop.release task 8", "active", lock="relation", waited_s=60, blockers=(1,), query="alter table t")
QUERY = Backend(3, "app", "shop.web task 9", "active", lock="relation", waited_s=50, blockers=(2,), query="TABLE orders")
PREPARED = Backend(0, state="prepared", is_client=False, open_s=90)


def finding(*backends, has_timeout=False, is_releasing=True):
    blockage = LockWatch().observe(backends, 0)
    return lock_finding("shop.db", blockage, "shop.release", has_lock_timeout=has_timeout, is_releasing=is_releasing)


@pytest.mark.parametrize("has_timeout", [False, True])
def test_the_root_and_the_migration_that_queries_queue_behind_are_named(has_timeout):
    found = finding(QUERY, replace(QUERY, pid=4), MIGRATION, REPORT, Backend(5, "app", state="idle"), has_timeout=has_timeout)
    assert found.cause == (
        "The lock blocks 3 sessions, and has done so for 60 s. "
        "The holder is session 1 (shop.report task 7, SELECT), which is idle in "
        "transaction, and whose transaction began 90 s ago. The first to wait is session 2 (shop.release task 8, ALTER), with "
        "2 sessions queued behind it"
    )
    commands = ['loggos db psql shop.db --admin -- -c "SELECT pg_terminate_backend(1)"', "loggos fleet stop shop.release"]
    assert found.remedy.split("`")[1::2] == commands + ([] if has_timeout else ['release_lock_timeout = "5s"'])


def test_the_remedy_fits_the_holder():
    running = replace(MIGRATION, lock="", blockers=(), open_s=60)
    assert (
        finding(running, QUERY).remedy == "Let the release command finish, or interrupt it with `loggos fleet stop shop.release`"
    )
    both = finding(REPORT, replace(REPORT, pid=4), replace(MIGRATION, blockers=(1, 4)))
    assert "SELECT pg_terminate_backend(1), pg_terminate_backend(4)" in both.remedy
    assert "pg_prepared_xacts" in finding(PREPARED, replace(QUERY, blockers=(0,))).remedy
    assert finding(replace(REPORT, open_s=0.1), replace(QUERY, blockers=(1,))).remedy.startswith("Shorten those transactions")


@pytest.mark.parametrize(
    ("holder_s", "waiter", "is_problem"),
    [
        (0.1, {"lock": "transactionid", "waited_s": 0.1}, False),
        (900, {"lock": "advisory"}, False),
        (900, {"lock": "virtualxid"}, False),
        (900, {"is_client": False}, False),
        (900, {"waited_s": 0.1}, True),  # each query gives up, and another takes its place
        (0.1, {"waited_s": 2}, True),
    ],
)
def test_the_problem_agrees_with_the_resource(holder_s, waiter, is_problem):
    watch = LockWatch()
    backends = [replace(REPORT, open_s=holder_s), replace(QUERY, blockers=(1,), **waiter)]
    counts = []
    for now_s in range(0, RESOURCE.lasting_s, 10):
        assert watch.observe(backends, now_s) is None
        counts.append(watch.stuck)
    assert (watch.observe(backends, RESOURCE.lasting_s) is not None) == is_problem
    (resource,) = assess({("service", "shop.db", "lock_waiters"): counts}, 10)
    assert (resource.scarce_s >= RESOURCE.lasting_s) == is_problem


def test_a_migration_whose_driver_ignores_the_variables_is_advised_while_a_release_command_runs():
    unnamed = replace(MIGRATION, name="")
    remedy = finding(REPORT, unnamed, QUERY, has_timeout=True).remedy
    assert "`loggos fleet stop shop.release`" in remedy and "SET lock_timeout = '5s'" in remedy
    assert "release" not in finding(REPORT, unnamed, QUERY, is_releasing=False).remedy
    assert "release" not in finding(REPORT, replace(unnamed, query="SELECT 1")).remedy


@pytest.mark.parametrize(
    ("holder", "waited_s", "stuck"),
    [
        (replace(PREPARED, open_s=0.1), 0.1, 0),  # two-phase commits take turns
        (PREPARED, 0.1, 1),
        (replace(REPORT, awaits_standby=True), 50, 0),
    ],
)
def test_a_commit_that_is_under_way_is_not_blamed(holder, waited_s, stuck):
    watch = LockWatch()
    watch.observe([holder, replace(QUERY, blockers=(holder.pid,), waited_s=waited_s)], 0)
    assert watch.stuck == stuck


def test_a_blockage_ends_with_its_wait_and_the_next_is_timed_afresh():
    watch = LockWatch()
    assert watch.observe([REPORT, MIGRATION], 0)
    assert watch.observe([REPORT], 2) is None and not watch.stuck
    assert watch.observe([REPORT, replace(MIGRATION, waited_s=2)], 4) is None and watch.stuck == 1


def test_a_deadlock_and_a_blocker_that_has_just_gone_name_no_holder():
    for blockers in (3,), (77,):
        assert LockWatch().observe([replace(MIGRATION, blockers=blockers), QUERY], 0).roots == ()


def test_the_list_begins_with_the_root_and_has_no_constants():
    listed = lock_sessions([QUERY, Backend(5, "app", state="idle"), MIGRATION, REPORT])
    assert [(each.pid, each.blocked_by) for each in listed] == [(1, ()), (2, (1,)), (3, (2,))]
    assert listed[0].text == "SELECT ? FROM orders"


def test_the_list_ends_with_the_waits_for_advisory_locks():
    leaked = Backend(6, "app", state="idle")
    waiting = replace(MIGRATION, pid=7, lock="advisory", waited_s=900, blockers=(6,))
    assert [each.pid for each in lock_sessions([waiting, leaked, MIGRATION, REPORT])] == [1, 2, 6, 7]


def connections(count, name, user="app", state="idle", **fields):
    return [Backend(number, user, name, state, **fields) for number in range(count)]


def test_the_largest_holder_is_named_and_only_its_idle_connections_are_closed():
    holders = holders_of([*connections(4, "shop.web task 1"), *connections(2, "shop.web task 2", state="active"), REPORT])
    assert holders_sentence(holders) == "Of these, shop.web holds 6 (4 idle); shop.report holds 1"
    assert "application_name LIKE 'shop.web task %' AND state = 'idle'" in freeing_remedy("shop.db", holders)
    blocked = holders_of(connections(3, "shop.web task 1", state="active", lock="relation"))
    assert "pg_terminate_backend" not in freeing_remedy("shop.db", blocked)


def test_a_name_that_a_client_chose_stays_text():
    name = "a'`$(b)\"\\!"
    words = shlex.split(freeing_remedy("shop.db", holders_of(connections(2, name))).split("`")[1])
    assert len(words) == 8 and "application_name LIKE 'a____b____' AND" in words[-1]
    assert "a____b____" in finding(replace(REPORT, name=name), MIGRATION).cause


def test_connections_without_a_name_are_shared_by_the_services_without_a_named_one():
    own = [*connections(2, "Patroni heartbeat", "postgres"), *connections(1, PROBE), *connections(1, "exec on shop.db")]
    named = [*connections(4, "shop.web task 1"), *connections(1, "shop.web task 2"), REPORT]
    found = service_connections(holders_of([*own, *named, *connections(9, "")]), {"shop.web": 2, "shop.api": 3, "shop.off": 0})
    assert found == (ServiceConnections("shop.api", 9, 3), ServiceConnections("shop.web", 5, 4))


def test_refusals_are_counted_while_the_log_is_passed_on():
    log = b"FATAL:  sorry, too many clients already\nFATAL:  password authentication failed\n" * 5 + b"cut off"
    refusals = Refusals()
    sink = io.BytesIO()
    assert refusals.rate(0) == 0
    refusals.copy_log(io.BytesIO(log), sink)
    assert sink.getvalue() == log
    assert [refusals.rate(now_s) for now_s in (2, WINDOW_S, WINDOW_S + 2)] == [5 / WINDOW_S, 5 / WINDOW_S, 0]


def test_the_last_fatal_error_is_kept_with_its_own_detail():
    log = b"FATAL:  recovery aborted\nDETAIL:  max_connections = 5\nLOG:  shutting down\nDETAIL:  other\n"
    refusals = Refusals()
    refusals.copy_log(io.BytesIO(log + b"FATAL:  the database system is starting up\nDETAIL:  early\n"), io.BytesIO())
    assert refusals.last_fatal == "recovery aborted: max_connections = 5"


def specs_of(keys, defaults=""):
    text = f'[application]\nname = "shop"\n{keys}\n[defaults]\ncode = false\n{defaults}\n[service.web]\ncommand = "serve"'
    return {spec.name: spec for spec in parse_fleet_file(text, Path("fleet.toml")).specs}


def test_the_export_to_kubernetes_keeps_the_lock_timeout(tmp_path):
    text = '[application]\nname = "shop"\nrelease = "migrate"\nrelease_lock_timeout = "5s"\n[service.web]\ncommand = "serve"'
    files = export(parse_fleet_file(text, tmp_path / "fleet.toml"), tmp_path / "out").files
    (job,) = [each for each in files.values() if "-c lock_timeout=5000ms" in each]
    assert "kind: Job" in job


def test_only_the_release_command_gets_the_lock_timeout_besides_its_own_options():
    specs = specs_of('release = "migrate"\nrelease_lock_timeout = "1.5s"', 'env.PGOPTIONS = "-c jit=off"')
    assert dict(specs["shop.release"].environment) == {"PGOPTIONS": "-c jit=off -c lock_timeout=1500ms"}
    assert has_lock_timeout(specs["shop.release"]) and not has_lock_timeout(specs["shop.web"])
    assert not specs_of('release = "migrate"\nrelease_lock_timeout = 0')["shop.release"].environment


@pytest.mark.parametrize(
    ("keys", "complaint"),
    [
        ('release_lock_timeout = "5s"', "no release command"),
        ('release = "migrate"\nrelease_lock_timeout = "30d"', "24 days"),
        ('release = "migrate"\nrelease_lock_timeout = "soon"', "not a duration"),
    ],
)
def test_a_lock_timeout_that_cannot_work_is_rejected(keys, complaint):
    with pytest.raises(InputError, match=complaint):
        specs_of(keys)
