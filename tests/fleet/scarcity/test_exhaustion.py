"""Each resource is exhausted for real. A problem names it, its remedy works as printed, and nothing is lost or restarted.

The machine's pressure counts here, so nothing else may run beside this file. `-s` prints the problems and the times.
"""

import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

import psutil
import psycopg
import pytest

from loggos.fleet.history.pressure import IGNORE_VARIABLE
from loggos.operations.problems.waits import RECOVERING
from tests.databases.postgres.kit import query
from tests.fleet import databases
from tests.fleet.notes import HOST, steady_load
from tests.fleet.scarcity.site import DISK_MIB, REPORT_S, running_site
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.full,
    pytest.mark.process,
    pytest.mark.timeout(1_200),
    pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis"),
]

RETURN_S = 30
DETECTION_S = 300
QUIET_S = 60  # for which a site is watched that must have no problem
WORKERS = 4  # of the two replicas of notes.web
LEAK_ROUNDS = 20
REPLICAS = "6"  # for a remedy that leaves the number to the owner
OVERLOAD = "wait for the workers|replicas were busy|waited in"
HOG = "import time; held = [b'x' * (64 << 20) for _ in range({count})]; time.sleep(900)"


# --- the causes. Each yields the processes that it has started, by their name ---


@contextmanager
def too_many_requests(site, *, http2=False):
    """With HTTP/2, they are the streams of one connection, as a CDN sends them."""
    per_s = 1.5 * WORKERS / REPORT_S
    with site.client(http2=http2) as client, steady_load([client], request=partial(site.status_of, "/report"), per_s=per_s):
        yield {}


@contextmanager
def slow_readers(site):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with ExitStack() as stack:
        for _ in range(2 * WORKERS):
            plain = socket.create_connection(("127.0.0.1", int(site.url.rpartition(":")[2])))
            reader = stack.enter_context(context.wrap_socket(plain))
            reader.sendall(f"GET /export HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
        yield {}


@contextmanager
def programs(site, name, target, count, *arguments):
    (site.scratch / name).symlink_to(target)
    started = [subprocess.Popen([site.scratch / name, *arguments]) for _ in range(count)]
    try:
        yield {name: started}
    finally:
        for process in started:
            process.kill()
            process.wait()


def busy_programs(site):
    return programs(site, "miner", shutil.which("sha256sum"), 20 * os.cpu_count(), "/dev/zero")


def memory_hog(site):
    memory = psutil.virtual_memory()
    count = int(memory.available - 0.03 * memory.total) >> 26
    return programs(site, "hog", os.path.realpath(sys.executable), 1, "-c", HOG.format(count=count))


@contextmanager
def growing_table(site):
    query(site.database_url, "CREATE TABLE scratch (text text) WITH (fillfactor = 10)")  # which puts one row on each page
    with pytest.raises(psycopg.Error):
        query(site.database_url, f"INSERT INTO scratch SELECT repeat('x', 420) FROM generate_series(1, {DISK_MIB * 128})")
    yield {}


@contextmanager
def leaked_connections(site):
    """A job or the probe may hold the last connection for a moment. If that stayed free, nobody would be refused."""
    with ExitStack() as stack:
        for _ in range(LEAK_ROUNDS):
            with pytest.raises(psycopg.OperationalError, match=r"connection slots|too many"):
                while True:
                    stack.callback(psycopg.connect(site.database_url, application_name="leak").close)
            time.sleep(0.25)
        yield {}


@contextmanager
def forgotten_lock(site):
    connection = psycopg.connect(site.database_url, application_name="console")
    connection.execute("LOCK TABLE notes_note")
    with ExitStack() as stack:
        stack.callback(connection.close)
        yield {}


@contextmanager
def slow_jobs(site):
    site.slow_jobs.touch()
    yield {}
    site.slow_jobs.unlink()


class Exhaustion(NamedTuple):
    cause: Callable
    kind: str  # of its problem
    named: str  # a pattern of that problem's text
    resource: str  # with which `fleet why` must lead
    also: tuple[str, ...] = ()  # other kinds of problem that name the same resource


EXHAUSTIONS = {
    "connections": Exhaustion(leaked_connections, "database_connections", '"leak"', "connections", ("database_unusable",)),
    "lock": Exhaustion(forgotten_lock, "database_locks", "console", "lock"),
    "queue": Exhaustion(slow_jobs, "queue_growing", "queue celery", "queue"),
    "disk": Exhaustion(growing_table, "disk_full", "table public.scratch", "disk", ("disk_nearly_full",)),
    "cpu": Exhaustion(busy_programs, "cpu_pressure", "`miner`", "cpu"),
    "memory": Exhaustion(memory_hog, "memory_pressure", "`hog`", "memory"),
    "workers": Exhaustion(too_many_requests, "objective_missed", OVERLOAD, "workers"),
    "streams": Exhaustion(partial(too_many_requests, http2=True), "objective_missed", OVERLOAD, "workers"),
}


@pytest.fixture(scope="module")
def running():
    with running_site(**{IGNORE_VARIABLE: ""}) as site:
        yield site


def kinds_of(site):
    return {each["kind"] for each in site.problems()}


@pytest.fixture
def site(running):
    """The site in use, without a problem. A missed objective stays one for minutes after its cause. No note may be lost."""
    with running.in_use():
        running.warm_up()
        wait_for(lambda: kinds_of(running) <= {"objective_missed"}, "a site without problems", DETECTION_S, poll_s=2)
        yield running
    assert running.acknowledged and not running.lost_notes()


def stays_well(site):
    until = time.monotonic() + QUIET_S
    while time.monotonic() < until:
        assert site.problems() == []
        assert site.is_served()
        time.sleep(2)


def test_slow_readers_exhaust_nothing(site):
    with slow_readers(site):
        stays_well(site)


def test_a_release_a_backup_and_a_drill_raise_no_problem(site):
    store = str(site.scratch / "store")
    site.append("notes/static/notes.css", "/* released */")
    site.fleet.command_s = DETECTION_S
    seen = []
    with steady_load([None], request=lambda _: seen.extend(site.problems()), per_s=0.2):
        site.apply()
        site.fleet.cli("backup", store, "--unencrypted")
        site.fleet.cli("backup", "drill", store)
    assert seen == []
    site.warm_up()
    stays_well(site)


def scarce(site):
    return {each["kind"] for each in site.fleet.call("resources.current")["resources"] if each["scarce_s"]}


def follow(site, remedy, started):
    """Do the first thing that a remedy says."""
    words = shlex.split(re.search("`(.*?)`", remedy)[1].replace("REPLICAS", REPLICAS))
    if remedy.startswith("stop the program"):
        for process in started[words[0]]:
            process.kill()
    else:
        assert words[0] == "loggos"
        site.fleet.cli(*words[1:])


@pytest.mark.parametrize("name", EXHAUSTIONS)
def test_what_runs_out_is_named_and_its_remedy_ends_it(site, name):
    exhaustion = EXHAUSTIONS[name]
    processes = site.processes()
    seen = {}

    def named_problem():
        if exhaustion.resource not in scarce(site):
            return None
        listed = {each["kind"]: each for each in site.problems()}
        seen.update(listed)
        found = listed.get(exhaustion.kind)
        if found and found["remedy"] == RECOVERING:  # it is an earlier row's, until the next check sees this cause
            return None
        return found and re.search(exhaustion.named, f"{found['what']} {found['cause']}") and found

    with exhaustion.cause(site) as started:
        began = time.monotonic()
        try:
            problem = wait_for(named_problem, f"the problem {exhaustion.kind}", DETECTION_S, poll_s=2)
        finally:
            print(f"after {time.monotonic() - began:.0f} s:", *seen.values(), sep="\n")
        waits = json.loads(site.fleet.cli("fleet", "why", "notes", "--json", check=False).stdout)["waits"]
        follow(site, problem["remedy"], started)
        began = time.monotonic()
        wait_for(lambda: all(site.is_served() for _ in range(3)), "the site's return", RETURN_S, poll_s=0.5)
        print(f"{name}: served {time.monotonic() - began:.1f} s after the remedy")
        wait_for(lambda: not scarce(site) and kinds_of(site) <= {"objective_missed"}, "the problem's end", DETECTION_S, poll_s=2)
    kept = site.processes()
    site.fleet.cli("fleet", "scale", "notes.web", "2")
    site.fleet.cli("fleet", "scale", "notes.worker", "1")
    assert waits[0]["kind"] == exhaustion.resource
    assert processes <= kept
    assert set(seen) <= {exhaustion.kind, *exhaustion.also, "objective_missed"}  # visitors suffer from any of them
