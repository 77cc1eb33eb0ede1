"""A database on one secured node, with the real programs."""

import httpx
import psutil
import psycopg
import pytest

from tests.databases.postgres.kit import SHOP, apply, needs_postgres, query, url_of
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, needs_postgres]

MIGRATION = "psql -v ON_ERROR_STOP=1 $DATABASE_URL -c 'CREATE TABLE IF NOT EXISTS born AS SELECT now()'"
BASE = SHOP.replace("[defaults]", f'release = "{MIGRATION}"\n[defaults]') + 'memory = "640MiB"\nsize = "1GiB"\n'
FIRST = BASE + 'extensions = ["pg_buffercache"]\nsettings = { max_connections = 120, jit = false }\n'
READ_ZNODE = """
import os, kazoo.client
from loggos.security import kazoo_tls, profile
options = kazoo_tls.kazoo_options(profile.load_profile(os.environ["LOGGOS_PROFILE"]))
client = kazoo.client.KazooClient(os.environ["LOGGOS_CLUSTER"], **options)
client.start()
client.get_children("/loggos/postgres/shop.db")
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("shop")


@pytest.fixture(scope="module")
def fleet(folder):
    with running_fleet(1, secure=True) as running:
        apply(running, folder, FIRST)
        yield running


def setting(fleet, name):
    try:
        return query(url_of(fleet), f"SHOW {name}")[0][0]
    except psycopg.OperationalError:  # it is restarting
        return None


def test_the_application_gets_the_database_that_its_file_describes(fleet):
    url = url_of(fleet)
    assert url == url_of(fleet, variable="DB_URL")
    assert query(url, "SELECT upper('é'), length('é') FROM born") == [("É", 1)]
    assert "CREATE EXTENSION IF NOT EXISTS pg_buffercache" in fleet.cli("db", "dump", "shop.db").stdout
    query(url, "CREATE EXTENSION IF NOT EXISTS pg_trgm")
    expected = {"shared_buffers": "160MB", "max_slot_wal_keep_size": "256MB", "max_connections": "120", "jit": "off"}
    expected |= {"data_checksums": "on", "is_superuser": "off"}
    assert {name: setting(fleet, name) for name in expected} == expected


def test_the_parts_of_the_url_suffice_to_connect(fleet):
    parts = {"host": "HOST", "port": "PORT", "user": "USER", "password": "PASSWORD", "dbname": "NAME", "sslrootcert": "CA_FILE"}
    options = {option: url_of(fleet, variable=f"DB_{part}") for option, part in parts.items()}
    assert query(psycopg.conninfo.make_conninfo(sslmode="verify-full", **options), "SELECT count(*) FROM born") == [(1,)]


def test_the_relay_encrypts_for_a_client_that_uses_the_parts_without_tls(fleet):
    parts = {"host": "HOST", "port": "PORT", "user": "USER", "password": "PASSWORD", "dbname": "NAME"}
    options = {option: url_of(fleet, variable=f"DB_{part}") for option, part in parts.items()}
    with psycopg.connect(sslmode="disable", autocommit=True, **options) as connection:
        assert connection.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone() == (True,)
        connection.add_notice_handler(lambda _: connection.cancel())
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("DO 'BEGIN RAISE NOTICE $$begun$$; PERFORM pg_sleep(3600); END'")


def test_a_notification_reaches_a_listener_through_the_stable_address(fleet):
    url = url_of(fleet)
    with psycopg.connect(url, autocommit=True) as listener:
        assert listener.execute("SELECT inet_server_port()").fetchone() != (listener.info.port,)
        listener.execute("LISTEN orders")
        query(url, "NOTIFY orders, 'paid'")
        assert [each.payload for each in listener.notifies(timeout=120, stop_after=1)] == ["paid"]


def test_another_version_is_refused_although_the_file_named_none(fleet, folder):
    done = apply(fleet, folder, FIRST + "version = 98", check=False)
    assert done.returncode == 2 and "loggos db upgrade" in " ".join(done.stderr.split())


def test_nothing_is_admitted_without_its_password(fleet):
    url = url_of(fleet)
    assert "sslmode=verify-full" in url
    for options, reason in ({"user": "postgres"}, "password authentication failed"), ({"sslmode": "disable"}, "no pg_hba.conf"):
        with pytest.raises(psycopg.OperationalError, match=reason):
            psycopg.connect(url, **options)
    port = url_of(fleet, variable="DB_PORT_PATRONI")
    assert httpx.post(f"https://127.0.0.1:{port}/reload", verify=False, trust_env=False).status_code == 401
    assert "NoAuthError" in fleet.cli("fleet", "exec", "shop.web", "--", "python", "-", input=READ_ZNODE, check=False).stderr
    with psycopg.connect(url) as connection:
        assert psutil.Process(connection.info.backend_pid).uids().effective != 0


@pytest.mark.full
def test_changed_settings_take_effect(fleet, folder):
    apply(fleet, folder, BASE + 'extensions = ["pageinspect"]\nsettings = { max_connections = 50 }')
    wait_for(lambda: setting(fleet, "max_connections") == "50")
    assert setting(fleet, "jit") == "on"
    wait_for(lambda: query(url_of(fleet), "SELECT 1 FROM pg_extension WHERE extname = 'pageinspect'"))


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('settings = { work_mem = "much" }', '"much"'),
        ('settings = { shared_preload_libraries = "absent" }', '"absent"'),
        ('extensions = ["absent"]', '"absent"'),
    ],
)
def test_a_bad_change_is_refused_and_restarts_nothing(fleet, folder, line, reason):
    def running():
        return query(url_of(fleet), "SELECT pg_postmaster_start_time()"), fleet.call("fleet.revisions", name="shop.db")

    before = running()
    applied = apply(fleet, folder, BASE + line, check=False)
    for done in applied, fleet.cli("fleet", "apply", "--dry-run", cwd=folder, check=False):
        assert (done.returncode, done.stdout) == (2, "")
        assert f"postgres.db.{line.split()[0]}: node 1 reports" in done.stderr and reason in done.stderr, done.stderr
    assert running() == before


@pytest.mark.full
def test_a_change_that_fails_only_at_the_start_is_reverted(fleet, folder):
    done = apply(fleet, folder, BASE + 'settings = { work_mem = "3MB", ssl_ciphers = "none-such" }', check=False)
    assert done.returncode == 1
    assert "PostgreSQL does not start: could not set the cipher list" in done.stdout, done.stdout
    wait_for(lambda: setting(fleet, "work_mem") == "2MB")


@pytest.mark.full
def test_data_and_passwords_outlive_the_application(fleet, folder):
    born = query(url_of(fleet), "TABLE born")
    fleet.cli("fleet", "stop", "shop", "--remove", "--yes")
    wait_for(lambda: "shop" not in fleet.cli("fleet", "apps").stdout)
    apply(fleet, folder, FIRST)
    assert query(url_of(fleet), "TABLE born") == born


@pytest.mark.full
def test_a_release_command_waits_for_the_databases_update(fleet, folder):
    migration = "psql $DATABASE_URL -c \\\"CREATE TABLE seen AS SELECT current_setting('work_mem')\\\""
    apply(fleet, folder, BASE.replace(MIGRATION, migration) + 'settings = { work_mem = "7MB" }')
    assert query(url_of(fleet), "TABLE seen") == [("7MB",)]
