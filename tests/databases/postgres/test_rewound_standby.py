"""A former primary rejoins although its successor writes nothing."""

import signal
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from types import SimpleNamespace

import psutil

from loggos.databases.postgres.instance.programs import find_programs
from loggos.databases.postgres.instance.upkeep import Upkeep
from tests.databases.postgres.plain import Plain, on_a_server, plain_server
from tests.waiting import wait_for

SETTINGS = ("--wal_log_hints=on", "--autovacuum=off", "--wal_keep_size=1GB")


@dataclass
class Starting:
    """The Patroni of a standby that does not accept connections yet."""

    primary_port: int
    host: str = ""
    port: int = 0
    api_port: int = 0

    def api(self, path):
        leader = {"role": "leader", "host": "127.0.0.1", "port": self.primary_port, "api_url": "https://127.0.0.1:1"}
        return {"/patroni": {"state": "starting"}, "/cluster": {"members": [leader]}}[path]

    def sql(self, text, database="postgres"):
        return Plain(self.port).sql(text, database=database)


def options_of(data):
    return {"cwd": data.parent, "user": data.stat().st_uid}


@contextmanager
def started(data, meanwhile=lambda: None):
    """Start a server that has only a Unix socket. Once it accepts connections, yield a function that sends it SQL."""
    is_ready = lambda: meanwhile() or not subprocess.call([find_programs() / "pg_isready", "-q", "-h", data, "-U", "postgres"])
    command = [find_programs() / "postgres", "-F", "-D", data, "-k", data, "-h", "", *SETTINGS]
    with subprocess.Popen(command, **options_of(data)) as server:
        try:
            wait_for(is_ready, "the standby's opening")
            yield lambda text: Plain(5432).sql(text, database="postgres", PGHOST=str(data))
        finally:
            server.send_signal(signal.SIGINT)


@on_a_server
def test_a_standby_that_was_rewound_to_the_start_of_a_segment_opens():
    with plain_server(*SETTINGS) as successor:
        sql = lambda text: successor.sql(text, database="postgres")
        data = successor.data.with_name("former")
        source = f"host=127.0.0.1 port={successor.port} user=postgres"
        tool = lambda name, *words: subprocess.run([find_programs() / name, *words], check=True, **options_of(successor.data))
        tool("pg_basebackup", "--no-sync", "--checkpoint=fast", "--write-recovery-conf", "-d", source, "-D", data)
        with started(data) as former:  # It begins a timeline that the other lacks.
            former("SELECT pg_promote(); CREATE TABLE diverged ()")
        writer = psutil.Process(int(sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'")))
        sql("CREATE TABLE kept (); CHECKPOINT")
        writer.suspend()  # It logs the running transactions after a switch by hand, though not after one by archive_timeout.
        try:
            sql("SELECT pg_switch_wal()")
            tool("pg_rewind", "--no-sync", "--write-recovery-conf", f"--source-server={source}", "-D", data)
            upkeep = Upkeep(SimpleNamespace(data=data, server=Starting(successor.port)), None)
            with started(data, lambda: upkeep.check(0)) as former:
                assert former("SELECT 'kept'::regclass") == "kept"
        finally:
            writer.resume()
