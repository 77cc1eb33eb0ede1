"""A secured database of three replicas loses its primary under commits, and is then restored to a time."""

import itertools
import threading
from contextlib import contextmanager, suppress

import psutil
import psycopg
import pytest
from botocore.exceptions import ClientError

from loggos.fleet.fleet_file.reader import read_fleet_file
from tests.databases.postgres.failovers import suspended
from tests.databases.postgres.kit import SHOP, needs_postgres, query, url_of
from tests.databases.postgres.test_recovery import Primary, explained, s3_of, variables_of
from tests.databases.postgres.writer import INSERT
from tests.fleet.api.test_rights import add_user, admin_api
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_200), needs_postgres]

COMMITS = 20  # in each phase
STALLED = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '0.5 s'"
# The check of the pages has a WAL sender too. If that were stopped while it switches segments, its lock would block every write.
STANDBY_SENDERS = "SELECT pid FROM pg_stat_replication WHERE application_name LIKE 'replica-%'"
IDS = "SELECT id FROM public.commits ORDER BY id"


@contextmanager
def writing(url):
    """Commit rows through the stable address during the block, and yield the timeline of each one that is acknowledged."""
    acknowledged = {}
    rows = itertools.count()
    is_over = threading.Event()

    def write():
        while not is_over.wait(0.2):
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True, connect_timeout=10) as connection:
                while not is_over.wait(0.02):
                    row = next(rows)
                    acknowledged[row] = int(connection.execute(INSERT, [row]).fetchone()[0], 16)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    try:
        yield acknowledged
    finally:
        is_over.set()
    writer.join()


def destroy(fleet, primary, acknowledged):
    """Kill a primary and delete its volume, after a time in which no WAL has left it. What it acknowledges then is lost."""
    task = next(each for each in fleet.tasks("shop.db") if each["id"] == primary.task)
    senders = [psutil.Process(int(pid)) for pid in primary.sql(STANDBY_SENDERS).split()]
    assert senders
    with suspended(senders):
        count = len(acknowledged)
        wait_for(lambda: len(acknowledged) > count + COMMITS or primary.sql(STALLED), "a commit that waits", poll_s=0.3)
        processes = psutil.Process(task["pid"]).parent().children(recursive=True)
        with suspended(processes):
            fleet.cli("volume", "rm", f"shop.db/{primary.instance.replica}", "--start-empty", "--yes")
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.kill()


def check_that_only_the_database_may_change_its_archive(fleet, source, copy):
    with s3_of(copy.variables) as s3, pytest.raises(ClientError, match="AccessDenied"):
        s3.put_object(Bucket="postgres.shop.db", Key="x", Body=b"")
    with s3_of(variables_of(fleet.ready("other")[0])) as s3, pytest.raises(ClientError, match="AccessDenied"):
        s3.get_object(Bucket="postgres.shop.db", Key=f"1/base/{source.archive.backups()[0].id}/backup.info")


def test_a_lost_primary_loses_no_commit_and_the_database_is_restored_to_a_time(tmp_path):
    with explained(running_fleet(3, secure=True)) as fleet:
        (tmp_path / "fleet.toml").write_text(SHOP + "replicas = 3")
        with add_user(fleet, "leaver", "submit", "shop.") as leaver:  # Archiving depends on no user.
            assert not leaver.call("fleet.apply", specs=read_fleet_file(tmp_path, ()).specs).get("refusals")
        admin_api(fleet).call("users/remove", name="leaver")
        fleet.apply(service("other", "sleep", "3600", bucket="uploads"))
        fleet.ready("shop.db", 3)
        first = Primary(fleet, "shop.db")
        url = url_of(fleet)
        query(url, "CREATE TABLE commits (id int PRIMARY KEY)")
        fleet.call("db.flush", timeout_s=120, name="shop.db")  # a standby archives nothing from before it was cloned

        with writing(url) as acknowledged:
            wait_for(lambda: len(acknowledged) >= COMMITS, "commits on the first primary")
            wait_for(lambda: "sync_standby" in (each["role"] for each in first.server.api("/cluster")["members"]), poll_s=0.5)
            timeline = max(acknowledged.copy().values())
            destroy(fleet, first, acknowledged)
            wait_for(lambda: sum(each > timeline for each in acknowledged.copy().values()) >= COMMITS, "commits on its successor")
        second = Primary(fleet, "shop.db", after=first.task)
        rows = second.sql(IDS).split()
        assert second.generation == 1
        assert not acknowledged.keys() - set(map(int, rows))

        before = second.now()
        query(url, "DELETE FROM commits; INSERT INTO commits VALUES (-1)")
        fleet.cli("db", "restore", "shop.db", "--time", before, "--as", "before", "--replicas", "1")
        copy = Primary(fleet, "shop.before")
        assert copy.sql(IDS).split() == rows
        assert second.sql(IDS) == "-1"
        check_that_only_the_database_may_change_its_archive(fleet, second, copy)
