"""`loggos db copy` on real clusters. Every value that must not reach staging contains SECRET."""

import gzip
import hashlib
import json
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import psycopg
import pytest

from loggos.client.admin_api import AdminError
from loggos.databases.postgres.copying.leftovers import HAS_LEFTOVERS
from loggos.fleet.runner.layout import Layout
from tests.databases.postgres.kit import NEW, OLD, SHOP, apply, needs_postgres, needs_two_versions, query, url_of
from tests.databases.postgres.test_administrator import audit_lines
from tests.databases.postgres.test_copies import has_extensions
from tests.databases.postgres.test_recovery import Primary, explained, refusal, s3_of
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_200), needs_postgres]

SOURCE, TARGET = "shop.db", "shop-staging.db"
SECRET = "unmasked-4711"
ROLES = 'roles.reports = "read"\n[env.staging]\n'
CUSTOMERS = f"""
CREATE EXTENSION citext;
CREATE TABLE customers (id serial PRIMARY KEY, email citext UNIQUE CHECK (email <> 'invalid'), note text DEFAULT 'kept');
CREATE TABLE orders (customer int REFERENCES customers ON DELETE CASCADE, card text);
INSERT INTO customers (email) SELECT '{SECRET}-' || n FROM generate_series(1, 500) n;
INSERT INTO orders SELECT id, '{SECRET}' FROM customers;
CREATE MATERIALIZED VIEW addresses AS SELECT email FROM customers;
ANALYZE;
"""
MASK = "UPDATE customers SET email = id || '@example.org';\nALTER TABLE orders DROP card;\n"
# This function passes in the scratch server. In the target, it shows as whom the load runs.
FAILS_IN_TARGET = f"""{MASK}
CREATE FUNCTION who(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
AS $$ BEGIN IF current_database() <> 'app' THEN RAISE 'loaded by %', session_user; END IF; RETURN 1; END $$;
CREATE INDEX ON customers (who(id))
"""
MASKED = [(500, 500)]
COUNTS = "SELECT count(*), count(*) FILTER (WHERE email LIKE '%@example.org') FROM addresses"
STEPS = "downloading the base backup", "replaying the WAL", "masking", "loading the rows", "building the indexes", "replacing"


def deploy(fleet, folder, text=SHOP + ROLES):
    apply(fleet, folder, text)
    fleet.cli("fleet", "apply", "--env", "staging", "--timeout", "280", cwd=folder)
    query(url_of(fleet), CUSTOMERS)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with explained(running_fleet(1, secure=True)) as fleet:
        deploy(fleet, tmp_path_factory.mktemp("shop"))
        yield fleet


def staging(fleet, sql):
    return query(url_of(fleet, "shop-staging.web"), sql)


def mark_staging(fleet):
    staging(fleet, "CREATE TABLE IF NOT EXISTS former ()")


def has_former_data(fleet):
    return staging(fleet, "SELECT to_regclass('former') IS NOT NULL") == [(True,)]


def command(folder, script=MASK):
    (folder / "mask.sql").write_text(script)
    return "db", "copy", SOURCE, TARGET, "--yes", "--mask", str(folder / "mask.sql")


@contextmanager
def copying(fleet, words, step):
    """Yield the process of a copy once it has begun a step."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen([sys.executable, "-m", "loggos", *words], env=fleet.environment, text=True, **pipes) as process:
        try:
            printed = ""
            while step not in printed:
                line = process.stdout.readline()
                assert line, printed
                printed += line
            yield process
        finally:
            process.terminate()


def copy_tasks(fleet):
    names = [each["name"] for each in fleet.call("fleet.list")["workloads"] if each["name"].startswith(f"{SOURCE}-exec-")]
    tasks = []
    for name in names:
        with suppress(AdminError):  # The copy has ended since the listing.
            tasks += [task for task in fleet.tasks(name) if task["pid"] and task["state"] != "ended"]
    return tasks


def scratch_servers(fleet):
    runners = [Layout(Path(node["data"]).with_name(f"runner{node['id']}")) for node in fleet.cluster.nodes]
    return [path for runner in runners for path in (*runner.tasks.rglob("pgdata"), *runner.set_aside.rglob("pgdata"))]


def await_cleanup(fleet):
    """Wait until the target has no SQL database of a copy, and no node has a scratch server's data."""
    primary = Primary(fleet, TARGET)
    wait_for(lambda: primary.server.sql(f"SELECT {HAS_LEFTOVERS}", database="postgres") == "f", "the cleanup", 180, poll_s=1)
    wait_for(lambda: not scratch_servers(fleet), "the deletion of the scratch server", 180, poll_s=1)


def traces(fleet, name, text):
    """Return where a database's volume, archive or log has a text."""
    fleet.call("db.flush", timeout_s=120, name=name)
    primary = Primary(fleet, name)
    primary.sql("CHECKPOINT")
    found = ["log"] if text in fleet.cli("fleet", "logs", name).stdout else []
    for path in Path(primary.variables["LOGGOS_VOLUME_DATA"]).rglob("*"):
        with suppress(OSError):
            if text.encode() in path.read_bytes():
                found.append(str(path))
    with s3_of(primary.variables) as s3:
        for entry in s3.list_objects_v2(Bucket=primary.archive.bucket)["Contents"]:
            content = s3.get_object(Bucket=primary.archive.bucket, Key=entry["Key"])["Body"].read()
            if text.encode() in (gzip.decompress(content) if entry["Key"].endswith(".gz") else content):
                found.append("archive")
    return found


@pytest.mark.slow
def test_staging_gets_the_masked_rows_with_its_own_logins_and_no_trace_of_the_others(fleet, tmp_path):
    production = url_of(fleet)
    query(production, "CREATE TABLE tenants AS SELECT email FROM customers; ALTER DATABASE app SET search_path = other, public")
    query(production, "ALTER TABLE tenants ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    Primary(fleet, SOURCE).sql(f"ALTER DATABASE app SET shop.key = '{SECRET}'")
    Primary(fleet, TARGET).sql("ALTER DATABASE app SET shop.key = 'own'")
    mark_staging(fleet)
    script = f"BEGIN;\n{MASK}UPDATE tenants SET email = 'hidden';\nCOMMIT;\n"

    with psycopg.connect(url_of(fleet, "shop-staging.web")) as busy:
        busy.execute("LOCK former")
        report = json.loads(fleet.cli(*command(tmp_path, script), "--json").stdout)
        with pytest.raises(psycopg.OperationalError):
            busy.execute("SELECT 1")

    assert (report["target"], report["is_masked"], report["left_out"]) == (TARGET, True, [])
    assert not has_former_data(fleet) and staging(fleet, COUNTS) == MASKED
    assert staging(fleet, "INSERT INTO customers DEFAULT VALUES RETURNING id > 500, note") == [(True, "kept")]
    assert staging(fleet, "SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'public'") == [("app",)]
    assert staging(fleet, "SELECT current_setting('search_path'), current_setting('shop.key')") == [("other, public", "own")]
    assert staging(fleet, "SELECT count(*) FROM pg_stats WHERE tablename = 'customers'") == [(3,)]
    as_reports = ("db", "psql", TARGET, "--role", "reports", "--", "-Atc")
    assert fleet.cli(*as_reports, "SELECT count(*) FROM orders").stdout.strip() == "500"
    assert "permission denied" in refusal(fleet, *as_reports, "DELETE FROM orders")
    assert query(production, COUNTS) == [(500, 0)]

    assert "archive" in traces(fleet, SOURCE, SECRET) and traces(fleet, TARGET, SECRET) == []
    verifier = Primary(fleet, SOURCE).sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")
    assert traces(fleet, TARGET, verifier) == []
    digest = hashlib.sha256(script.encode()).hexdigest()
    assert [line for line in audit_lines(fleet, "db copy") if TARGET in line and digest in line]
    query(production, "DROP TABLE tenants")
    await_cleanup(fleet)


@pytest.mark.slow
def test_only_a_user_who_may_read_the_source_and_replace_the_target_copies_and_never_into_production(fleet, tmp_path):
    assert "counts as production" in refusal(fleet, "db", "copy", TARGET, SOURCE, "--yes")
    assert "into itself" in refusal(fleet, "db", "copy", TARGET, TARGET, "--yes")
    assert "no PostgreSQL database shop.web" in refusal(fleet, "db", "copy", "shop.web", TARGET, "--yes")
    assert "which is not masked" in refusal(fleet, "db", "copy", SOURCE, TARGET)
    for user, on_source, on_target, lacking in ("ann", "submit", "submit,exec", "exec"), ("bob", "exec", "deploy,exec", "submit"):
        fleet.cli("user", "add", user, cwd=tmp_path)
        fleet.cli("grant", user, "application", "shop", "--op", on_source)
        fleet.cli("grant", user, "application", "shop-staging", "--op", on_target)
        assert f"--op {lacking}" in refusal(fleet, *command(tmp_path), "--profile", str(tmp_path / f"{user}.profile"))

    fleet.cli("grant", "bob", "application", "shop-staging", "--op", "submit")
    mark_staging(fleet)
    with copying(fleet, (*command(tmp_path, "SELECT pg_sleep(3600)"), "--profile", tmp_path / "bob.profile"), "masking") as first:
        (task,) = copy_tasks(fleet)
        assert scratch_servers(fleet)
        variables = psutil.Process(task["pid"]).environ()
        assert "another copy" in refusal(fleet, *command(tmp_path))
        with s3_of(variables) as s3, pytest.raises(s3.exceptions.ClientError, match="AccessDenied"):
            s3.put_object(Bucket=f"postgres.{SOURCE}", Key="written", Body=b"")
        fleet.cli("user", "add", "cy", cwd=tmp_path)
        fleet.cli("grant", "cy", "application", "shop-staging", "--op", "all,exec,superuser")
        assert SOURCE not in fleet.cli("fleet", "ls", "--json", "--profile", str(tmp_path / "cy.profile")).stdout
        first.terminate()  # The command treats Ctrl-C alike, but a background job ignores that.
        assert first.wait() == 128 + signal.SIGTERM
    await_cleanup(fleet)
    assert has_former_data(fleet)


@pytest.mark.full
@pytest.mark.parametrize(
    ("script", "complaint"),
    [
        (f"{MASK}\\! true\n", "in line 3: syntax error"),
        (f"{MASK}UPDATE customers SET email = 'invalid', note = email", "violates check constraint"),
        (f"BEGIN; {MASK} ROLLBACK;", "remove its ROLLBACK"),
        ("-- to be written\n", "empty query"),
        ("RESET ROLE; COPY customers TO PROGRAM 'true'", "pg_execute_server_program"),
        (FAILS_IN_TARGET, "loaded by app"),
    ],
    ids=["meta-command", "error", "rollback", "comment", "program", "load"],
)
def test_a_wrong_script_leaves_staging_as_it_was(fleet, tmp_path, script, complaint):
    mark_staging(fleet)
    printed = refusal(fleet, *command(tmp_path, script))
    assert complaint in printed and f"{TARGET} keeps its data" in printed and SECRET not in printed
    assert has_former_data(fleet) and Primary(fleet, TARGET).sql(f"SELECT {HAS_LEFTOVERS}") == "f"


@pytest.mark.full
def test_a_copy_that_is_killed_at_any_step_leaves_the_former_data_or_the_whole_masked_copy(fleet, tmp_path):
    for step in STEPS:
        mark_staging(fleet)
        with copying(fleet, command(tmp_path), step) as process:
            for task in copy_tasks(fleet):
                with suppress(psutil.NoSuchProcess):
                    psutil.Process(task["pid"]).kill()
            printed = process.stdout.read()
            assert not process.wait() or "either its former data or the whole copy" in " ".join(printed.split())
        await_cleanup(fleet)
        is_former = has_former_data(fleet)
        print(step, is_former, printed)
        assert is_former or staging(fleet, COUNTS) == MASKED
    assert traces(fleet, TARGET, SECRET) == []


HISTORY = """
CREATE TABLE people AS SELECT 'private' AS name;
CREATE TABLE history (name text);
CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (OLD.name); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER remember AFTER UPDATE ON people INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION remember();
"""


@pytest.mark.full
def test_a_deferred_trigger_does_not_refill_a_history_that_the_script_has_emptied(fleet, tmp_path):
    query(url_of(fleet), HISTORY)
    fleet.cli(*command(tmp_path, "UPDATE people SET name = 'masked'; TRUNCATE history;"))
    assert staging(fleet, "TABLE people UNION ALL TABLE history") == [("masked",)]
    query(url_of(fleet), "DROP TABLE people, history")


LARGE = """
CREATE TYPE mood AS ENUM ('glad');
CREATE TABLE "Odd ""one.*" (gone int, id serial PRIMARY KEY, body text, tags text[],
    twice int GENERATED ALWAYS AS (id * 2) STORED);
ALTER TABLE "Odd ""one.*" DROP gone;
CREATE TABLE parts (id int, body text) PARTITION BY RANGE (id);
CREATE TABLE part PARTITION OF parts DEFAULT;
CREATE TABLE moods (id int, body text, felt mood[] DEFAULT '{glad}', about regclass DEFAULT 'parts');
INSERT INTO "Odd ""one.*" (body, tags) SELECT repeat('é', 500) || n, '{a,"b c"}' FROM generate_series(1, 20000) n;
INSERT INTO parts SELECT id, body FROM "Odd ""one.*";
INSERT INTO moods SELECT id, body FROM "Odd ""one.*";
"""
DIGESTS = """
SELECT (SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM "Odd ""one.*" t),
       (SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM parts t),
       (SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM moods t)
"""


@pytest.mark.full
def test_large_tables_arrive_whole_whatever_their_names_and_types(fleet):
    source, target = url_of(fleet), url_of(fleet, "shop-staging.web")
    query(source, LARGE)
    fleet.cli("db", "copy", "shop.db", "shop-staging.db", "--yes")
    assert query(target, DIGESTS) == query(source, DIGESTS)
    query(source, 'DROP TABLE "Odd ""one.*", parts, moods')


OUTWARD = """
extensions = ["pg_cron", "pglogical", "postgres_fdw", "dblink", "earthdistance"]
[postgres.db.settings]
shared_preload_libraries = "pg_cron,pglogical"
wal_level = "logical"
max_connections = 300
max_prepared_transactions = 5
"cron.database_name" = "app"
[env.staging.postgres.db]
extensions = ["pg_cron", "postgres_fdw", "dblink", "earthdistance"]
[env.staging.postgres.db.settings]
shared_preload_libraries = "pg_cron"
max_connections = 30
max_prepared_transactions = 0
"""
ACTIVITIES = f"""
CREATE SERVER billing FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '/nonexistent');
CREATE USER MAPPING FOR app SERVER billing OPTIONS (user 'x', password '{SECRET}');
GRANT USAGE ON FOREIGN SERVER billing TO app;
CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent password={SECRET}' PUBLICATION feed WITH (connect = false);
CREATE PUBLICATION everything FOR ALL TABLES;
ALTER TABLE public.orders REPLICA IDENTITY FULL;
SELECT cron.schedule('0 3 * * *', 'SELECT ''{SECRET}''');
SELECT pglogical.create_node('own', 'host=/nonexistent password={SECRET}');
SELECT pg_create_logical_replication_slot('reader', 'pgoutput');
CREATE EXTENSION pageinspect SCHEMA public;
SET ROLE app;
CREATE FOREIGN TABLE public.invoices (n int) SERVER billing;
CREATE VIEW public.unpaid AS SELECT * FROM public.invoices;
BEGIN; UPDATE public.customers SET note = 'undecided'; PREPARE TRANSACTION 'open';
"""
REMAINING = """
SELECT (SELECT count(*) FROM pg_subscription), (SELECT count(*) FROM pg_foreign_server), (SELECT count(*) FROM cron.job),
       (SELECT count(*) FROM pg_replication_slots), (SELECT count(*) FROM pg_publication)
"""


@pytest.mark.full
def test_the_copy_lacks_whatever_could_act_outside_it(tmp_path):
    if not has_extensions():
        pytest.skip("the extensions pg_cron and pglogical are not installed")
    with explained(running_fleet(1, secure=True)) as fleet:
        deploy(fleet, tmp_path, SHOP + OUTWARD)
        source, target = Primary(fleet, SOURCE), Primary(fleet, TARGET)
        source.sql(ACTIVITIES)
        target.sql("SELECT pg_create_logical_replication_slot('own', 'pgoutput')")
        assert "first drop the replication slot own" in refusal(fleet, *command(tmp_path))
        target.sql("SELECT pg_drop_replication_slot('own')")
        assert "lacks extensions of shop.db (pageinspect)" in refusal(fleet, *command(tmp_path))
        source.sql("DROP EXTENSION pageinspect; ALTER ROLE app SUPERUSER")
        assert "permission denied" in refusal(fleet, *command(tmp_path, "SELECT FROM pg_authid"))
        assert "loaded by app" in refusal(fleet, *command(tmp_path, FAILS_IN_TARGET))

        report = json.loads(fleet.cli(*command(tmp_path), "--json").stdout)

        assert {"subscription feed", "server billing", "view public.unpaid", "extension pg_cron"} <= set(report["left_out"])
        assert target.sql(REMAINING) == "0|0|0|0|0"
        has_scheduler = target.sql("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher'") == "1"
        assert has_scheduler or "fleet restart" in report["warnings"][0]
        assert staging(fleet, COUNTS) == MASKED and staging(fleet, "SELECT DISTINCT note FROM customers") == [("kept",)]
        assert staging(fleet, "SELECT earth() > 0") == [(True,)]
        assert source.sql(REMAINING) == "1|1|1|1|1"
        assert traces(fleet, TARGET, SECRET) == []


@pytest.mark.full
def test_three_replicas_get_the_copy_after_rotations_of_both_databases(tmp_path):
    with explained(running_fleet(3, secure=True)) as fleet:
        deploy(fleet, tmp_path, f"{SHOP}{ROLES}postgres.db.replicas = 3\n")
        for name in SOURCE, TARGET:
            fleet.cli("db", "rotate", name)
        fleet.cli(*command(tmp_path))
        fleet.cli("db", "switchover", TARGET)
        assert staging(fleet, COUNTS) == MASKED
        assert staging(fleet, "SELECT session_user, tableowner FROM pg_tables WHERE tablename = 'orders'") == [("app_a", "app")]
        assert staging(fleet, "SELECT count(*) FROM pg_stats WHERE tablename IN ('customers', 'addresses')") == [(4,)]


@pytest.mark.full
@needs_two_versions
def test_a_copy_moves_to_a_later_major_version_but_not_to_an_earlier_one(tmp_path):
    environments = f"[env.staging.postgres.db]\nversion = {NEW}\n[env.old]\n"
    with explained(running_fleet(1)) as fleet:
        deploy(fleet, tmp_path, f"{SHOP}version = {OLD}\n{environments}")
        fleet.cli("fleet", "apply", "--env", "old", "--timeout", "280", cwd=tmp_path)
        fleet.cli(*command(tmp_path))
        assert staging(fleet, COUNTS) == MASKED
        assert f"loggos db upgrade shop-old.db --to {NEW}" in refusal(fleet, "db", "copy", TARGET, "shop-old.db", "--yes")
        fleet.cli("db", "copy", SOURCE, "shop-old.db", "--yes")
        assert query(url_of(fleet, "shop-old.web"), COUNTS) == [(500, 0)]
