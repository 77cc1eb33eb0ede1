"""What the machine's real PostgreSQL says about a database before it is applied."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.databases.postgres.instance.programs import installed_versions
from loggos.databases.postgres.needs import examine, examine_below
from loggos.fleet.agent.needs import Examination
from loggos.fleet.specs.workloads import Postgres
from tests.databases.postgres.kit import needs_postgres
from tests.databases.postgres.test_rules import database

pytestmark = [pytest.mark.slow, needs_postgres]


@pytest.mark.parametrize(
    ("keys", "key", "reason"),
    [
        ("version = 98", "version", "apt install postgresql-98"),
        ('extensions = ["plpgsql", "absent"]', "extensions", 'no extension "absent"'),
        ('settings.shared_preload_libraries = "plpgsql, absent"', "settings", 'no library "absent" for shared_preload_libraries'),
        ('settings.session_preload_libraries = "absent"', "settings", 'no library "absent" for session_preload_libraries'),
        ('settings.wrok_mem = "8MB"', "settings", 'unrecognized configuration parameter "wrok_mem"'),
        ('settings.work_mem = "much"', "settings", 'invalid value for parameter "work_mem": "much"'),
        ('settings = { log_min_messages = "panic", timezone = "Mars" }', "settings", '"Mars"'),
        ('settings.log_min_messages = "loud"', "settings", '"loud"'),
        ("settings.block_size = 4", "settings", "cannot be changed"),
        ('settings.shared_buffers = "1GB"', "settings", "of shared memory, and the database has 512 MiB"),
        ('settings.max_wal_size = "16MB"', "settings", "at least twice"),
        ("settings.superuser_reserved_connections = 200", "settings", "must be less than"),
        ("settings.max_connections = 200000", "settings", "of shared memory"),
        ('settings."pg_stat_statements.track" = "bogus"', "settings", '"bogus". Available values: none, top, all'),
        ('settings."pg_stat_statements.max" = 5', "settings", "outside the valid range"),
        ('settings."pg_stat_statements.max" = 10000000', "settings", "of shared memory"),
        ('settings."pg_stat_statements.trak" = "all"', "settings", 'name "pg_stat_statements.trak"'),
        ('settings = { "plpgsql.check_asserts" = "maybe", log_min_messages = "panic" }', "settings", "Boolean"),
        ('extensions = ["pg_trgm"]\nsettings."pg_trgm.similarity_threshold" = 7', "settings", "outside the valid range"),
        ('settings = { session_preload_libraries = "auto_explain", "auto_explain.log_format" = "pdf" }', "settings", '"pdf"'),
    ],
)
def test_what_would_keep_the_server_from_starting_is_named(keys, key, reason):
    (lack,) = examine(database(keys)).lacks
    assert lack.key == key and reason in lack.reason


@pytest.mark.parametrize(
    ("keys", "key"),
    [
        ('extensions = ["pg_cron"]', "extensions"),
        ('settings.session_preload_libraries = "pgaudit"', "settings"),
        ('extensions = ["pg_cron"]\nsettings.shared_preload_libraries = "plpgsql, $libdir/pg_cron.so"', None),
    ],
)
def test_a_module_that_must_be_loaded_at_the_start_is_preloaded(keys, key):
    lacks = [lack for lack in examine(database(keys)).lacks if "add it to settings.shared_preload_libraries" in lack.reason]
    assert [lack.key for lack in lacks] == ([key] if key else [])


def test_valid_settings_pass():
    settings = 'max_connections = 300, huge_pages = "try", "auto_explain.log_analyze" = true, log_destination = "csvlog"'
    spec = database(f'extensions = ["plpgsql"]\nsettings = {{ {settings}, search_path = "a, b" }}')
    assert examine(spec) == Examination(version=max(installed_versions()))


@pytest.mark.parametrize(
    "settings",
    [
        '"pg_stat_statements.track" = "ALL", "pg_stat_statements.max" = 10000',
        '"shop.tenant" = "any", "cron.of_the_application" = 1, "pg_stat_statements.save" = false',
        'shared_preload_libraries = "auto_explain", "auto_explain.log_min_duration" = "2s"',
    ],
)
def test_valid_settings_of_extensions_and_an_applications_own_variables_pass(settings):
    assert examine(database(f"settings = {{ {settings} }}")) == Examination(version=max(installed_versions()))


def test_huge_pages_need_a_machine_that_has_them():
    has_pages = any(int(path.read_bytes()) for path in Path("/proc/sys/vm").glob("nr_*hugepages"))
    assert bool(examine(database("settings.huge_pages = true")).lacks) != has_pages


def test_a_library_counts_once_it_is_installed_and_is_not_loaded(tmp_path):
    spec = database(f'settings = {{ shared_preload_libraries = "{tmp_path}/late", "late.size" = 1 }}')
    assert examine(spec).lacks
    (tmp_path / "late.so").write_text("PostgreSQL could not load this")
    assert examine(spec) == Examination(version=max(installed_versions()))


def test_a_machine_without_postgresql_names_the_package(tmp_path):
    (tmp_path / "usr/bin").mkdir(parents=True)
    (tmp_path / "usr/bin/apt-get").touch()
    (lack,) = examine_below(tmp_path, database()).lacks
    assert "`sudo apt install postgresql`" in lack.reason


def test_a_managed_setting_from_another_client_never_reaches_postgresql(tmp_path):
    (lack,) = examine(replace(database(), postgres=Postgres(settings=(("config_file", str(tmp_path)),)))).lacks
    assert lack.reason == "config_file: Loggos manages this setting: remove it"
