"""The fixture `postgres_url` in a user's suite."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from loggos.host.processes import child_environment
from loggos.testing import ClusterFailure
from loggos.testing.postgres import PostgresServer
from tests.testing.test_plugin import needs_postgres, run
from tests.waiting import wait_for

DATABASES = """
import os, psycopg, pytest
from loggos.testing import postgres_fixture

os.environ.update(PGDATABASE="production", PGDATA="/missing")
shared = postgres_fixture("module")
left_open = []

@pytest.mark.parametrize("turn", [1, 2])
def test_fresh(postgres_url, shared, turn):
    own = psycopg.connect(postgres_url, autocommit=True)
    left_open.append(own)
    own.execute("CREATE TABLE notes ()")
    assert own.execute("SELECT count(*), upper('é') FROM pg_database WHERE datname ~ '^test_'").fetchone() == (2, "É")
    with psycopg.connect(shared) as connection:
        connection.execute("CREATE TABLE notes ()" if turn == 1 else "DROP TABLE notes")

def test_private(postgres_url):
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(postgres_url, password="postgres")
"""
WAITING = """
import psycopg, signal

def test_it(postgres_url):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    connection = psycopg.connect(postgres_url)
    print(connection.execute("SHOW data_directory").fetchone()[0], flush=True)
    input()
"""


@needs_postgres
@pytest.mark.process
def test_databases_are_fresh_private_and_dropped_despite_connections(tmp_path):
    assert "3 passed" in run(tmp_path, DATABASES)


@needs_postgres
@pytest.mark.process
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_run_leaves_nothing(tmp_path, number):
    (tmp_path / "test_theirs.py").write_text(WAITING)
    command = [sys.executable, "-m", "pytest", "-qs"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=tmp_path, env=child_environment(), start_new_session=True, **pipes) as tests:
        data = Path(tests.stdout.readline().strip())
        server = psutil.Process(int((data / "postmaster.pid").read_text().split()[0]))
        assert data.parent.stat().st_mode & 0o077 == 0
        os.killpg(tests.pid, number)
        tests.communicate()
    wait_for(lambda: not data.parent.exists(), "the removal of the server's directory")
    assert not server.is_running()


def test_a_missing_postgres_is_named_with_its_package(tmp_path):
    with pytest.raises(ClusterFailure, match=r"needs PostgreSQL 14 or later.*apt install postgresql"):
        PostgresServer(tmp_path)
