"""An imported database answers as its source did, or the import stops.

The sources have the shapes of Heroku, RDS and Supabase, and a real pg_dump dumps them. An extension of PostgreSQL's own stands in
for each one that only a provider has, and gets that one's name in the dump.
"""

import json
import re
import subprocess
from contextlib import contextmanager

import pytest

from tests.databases.postgres.kit import needs_postgres
from tests.databases.postgres.plain import output, plain_server

pytestmark = [pytest.mark.slow, needs_postgres]

# The names have equal lengths, so that an archive stays valid.
STAND_INS = {"pg_prewarm": "pg_graphql", "pg_buffercache": "supabase_vault", "dblink": "aws_s3", "pgstattuple": "aws_commons"}
FORMATS = {"plain": (), "custom": ("--format=custom",), "create": ("--create", "--clean")}
PLAIN = ("--collation=C", "--accept=settings")  # what a plain dump needs
AS_OWNER = (*PLAIN, "--as-role=owner")
COMPUTED_TOO = (*PLAIN, "--accept=computed")

HEROKU = """
CREATE SCHEMA heroku_ext; GRANT USAGE ON SCHEMA heroku_ext TO PUBLIC;
CREATE EXTENSION citext SCHEMA heroku_ext; CREATE EXTENSION pg_stat_statements SCHEMA heroku_ext;
CREATE SCHEMA _heroku;
CREATE FUNCTION _heroku.create_ext() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
ALTER DATABASE old SET search_path = "$user", public, heroku_ext;
SET ROLE former;
CREATE TABLE users (email heroku_ext.citext UNIQUE); INSERT INTO users VALUES ('Ann@Example.com');
RESET ROLE;
CREATE EVENT TRIGGER log_create_ext ON ddl_command_end EXECUTE FUNCTION _heroku.create_ext();
ALTER EVENT TRIGGER log_create_ext ENABLE ALWAYS;
"""
LOOKUP = "SELECT count(*) FROM users WHERE email = 'ann@example.com';"

RDS = """
CREATE ROLE rdsadmin; CREATE ROLE rds_superuser; CREATE ROLE analyst;
ALTER SCHEMA public OWNER TO rdsadmin; GRANT ALL ON SCHEMA public TO former, rds_superuser;
CREATE EXTENSION pgstattuple; CREATE EXTENSION dblink;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_switch_wal() TO rds_superuser;
REVOKE ALL ON FUNCTION dblink_get_connections() FROM PUBLIC; GRANT ALL ON FUNCTION dblink_get_connections() TO former;
ALTER DATABASE old SET timezone = 'Asia/Tokyo'; ALTER DATABASE old SET "app.key" = 'it''s $1; secret';
ALTER DATABASE old SET log_statement = 'all'; ALTER DATABASE old SET synchronous_commit = off;
ALTER ROLE former IN DATABASE old SET DateStyle = 'German'; ALTER ROLE analyst IN DATABASE old SET work_mem = '1GB';
ALTER DATABASE old CONNECTION LIMIT 5; COMMENT ON DATABASE old IS 'production';
SET ROLE former;
CREATE SCHEMA former;
CREATE TABLE orders (id serial PRIMARY KEY, placed timestamptz); INSERT INTO orders (placed) VALUES ('2020-01-01 20:00Z');
CREATE VIEW exports AS SELECT id, placed, public.dblink_get_connections() FROM orders GROUP BY id;
CREATE MATERIALIZED VIEW export_count AS SELECT public.dblink_get_connections();
CREATE INDEX by_connections ON export_count (dblink_get_connections);
COMMENT ON VIEW exports IS 'for S3';
CREATE VIEW recent AS TABLE orders;
RESET ROLE;
ALTER DATABASE old SET default_transaction_read_only = on;
"""

SUPABASE = """
CREATE ROLE authenticated; CREATE ROLE supabase_auth_admin; ALTER ROLE supabase_auth_admin SET search_path = auth;
ALTER ROLE former SET search_path = "$user", public, extensions;
CREATE SCHEMA extensions; CREATE SCHEMA graphql; CREATE SCHEMA vault; CREATE SCHEMA auth AUTHORIZATION supabase_auth_admin;
GRANT USAGE ON SCHEMA extensions, auth TO former;
CREATE EXTENSION citext SCHEMA extensions; CREATE EXTENSION "uuid-ossp" SCHEMA extensions;
CREATE EXTENSION pg_prewarm SCHEMA graphql; CREATE EXTENSION pg_buffercache SCHEMA vault;
CREATE TABLE vault.secrets AS SELECT 'key' AS name; ALTER EXTENSION pg_buffercache ADD TABLE vault.secrets;
UPDATE pg_extension SET extconfig = ARRAY['vault.secrets'::regclass], extcondition = '{""}' WHERE extname = 'pg_buffercache';
CREATE VIEW vault.decrypted_secrets AS TABLE vault.secrets;
CREATE TABLE auth.users (id uuid PRIMARY KEY, number serial); ALTER TABLE auth.users OWNER TO supabase_auth_admin;
INSERT INTO auth.users VALUES ('00000000-0000-0000-0000-000000000001');
CREATE FUNCTION auth.uid() RETURNS uuid RETURN (nullif(current_setting('request.jwt.claims', true), '')::json ->> 'sub')::uuid;
CREATE TABLE users (id uuid DEFAULT auth.uid() REFERENCES auth.users, email extensions.citext PRIMARY KEY, note text);
INSERT INTO users SELECT id, 'Ann@Example.com', E'one\\n-- two' FROM auth.users;
ALTER TABLE users OWNER TO former, ENABLE ROW LEVEL SECURITY;
CREATE POLICY "Users see themselves" ON users TO authenticated USING (auth.uid() = id);
GRANT ALL ON users TO authenticated;
CREATE PUBLICATION supabase_realtime FOR TABLE users;
CREATE FUNCTION extensions.grant_pg_cron_access() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no role''; END';
CREATE EVENT TRIGGER issue_pg_cron_access ON ddl_command_end WHEN TAG IN ('CREATE EXTENSION')
    EXECUTE FUNCTION extensions.grant_pg_cron_access();
"""
SUPABASE_QUERIES = f"""{LOOKUP}
SELECT length(uuid_generate_v4()::text), note FROM users;
SET request.jwt.claims = '{{"sub": "00000000-0000-0000-0000-000000000001"}}';
INSERT INTO users (email) VALUES ('bob') RETURNING id; DELETE FROM users WHERE email = 'BOB' RETURNING email;
SELECT policyname FROM pg_policies; SELECT pubname, tablename FROM pg_publication_tables;
"""
DROP_ROLES = "SELECT format('DROP ROLE %I', rolname) FROM pg_roles WHERE rolname !~ '^(pg_|postgres$|app$)' \\gexec\n"
OF_SUPABASE = ("pg_graphql", "supabase_vault")


@pytest.fixture(scope="module")
def server():
    with plain_server() as plain:
        yield plain


class Old:
    """A source database."""

    def __init__(self, server):
        self._server = server

    def answers(self, queries, user="former"):
        return self._server.sql(queries, user, "old")

    def dump(self, *options, program=("pg_dump", "old")):
        data = subprocess.check_output([*program, "-Upostgres", *options], env=self._server.variables)
        for own, providers in STAND_INS.items():
            data = re.sub(rb'(EXTENSION (?:IF NOT EXISTS )?"?)%s\b' % own.encode(), rb"\1" + providers.encode(), data)
        return data

    def cli_schema(self):
        """Return the schema as `supabase db dump` writes it."""
        dump = self.dump("--schema-only", "--quote-all-identifiers", "--exclude-schema=auth|extensions|graphql|vault")
        dump = re.sub(rb"(?m)^CREATE EVENT TRIGGER [^;]*;", b"", dump).replace(b"CREATE TABLE ", b"CREATE TABLE IF NOT EXISTS ")
        return re.sub(rb"(?m)^(--|\\(un)?restrict|CREATE PUBLICATION|COMMENT ON EXTENSION|ALTER EVENT TRIGGER).*\n", b"", dump)

    def cli_data(self, *options):
        """Return the rows as `supabase db dump --data-only` writes them."""
        dump = self.dump("--data-only", "--quote-all-identifiers", "--exclude-schema=extensions|graphql|vault", *options)
        return b"SET session_replication_role = replica;\n\n" + dump + b"RESET ALL;\n"


@contextmanager
def source(server, script, options=""):
    """Yield a database `old` that belongs to the role `former`. Afterwards the server has only an empty `app`."""
    create = f"CREATE ROLE former LOGIN; CREATE DATABASE old OWNER former TEMPLATE template0 {options}"
    server.sql(f"DROP DATABASE IF EXISTS app; {DROP_ROLES} {create}", database="postgres")
    try:
        server.sql(script, database="old")
        yield Old(server)
    finally:
        server.sql(f"DROP DATABASE old (FORCE); {DROP_ROLES}", database="postgres")
        server.renew()


def run_import(server, dump, *without, options=PLAIN):
    return server.session("postgres", "import", *(f"--without={name}" for name in without), *options, data=dump)


def imported(server, dump, *without, options=PLAIN):
    report = json.loads(output(run_import(server, dump, *without, options=[*options, "--json"])))
    return report | {"differences": "\n".join(report["differences"])}


def refusal(server, dump, *without, options=PLAIN):
    done = run_import(server, dump, *without, options=options)
    assert done.returncode and b"Nothing was imported" in done.stderr, done.stderr
    assert server.sql("SELECT count(*) FROM pg_stat_user_tables") == "0"
    return done.stderr.decode()


@pytest.mark.parametrize("form", FORMATS)
def test_a_database_from_heroku_finds_its_extensions(server, form):
    with source(server, HEROKU) as old:
        dump = old.dump(*FORMATS[form])
        assert old.answers(LOOKUP) == "1"
    text = output(run_import(server, dump)).decode()
    assert 'The search_path is "$user", public, heroku_ext.' in text and "left out: log_create_ext." in text
    assert server.sql(LOOKUP, "app") == "1"


IMPLIED_OPERATORS = """
CREATE EXTENSION citext; CREATE EXTENSION hstore;
SET ROLE former;
CREATE TABLE a AS SELECT citext 'Ann' AS name, hstore 'k=>v' AS tags; CREATE TABLE b AS SELECT citext 'ANN' AS name;
CREATE VIEW joined AS SELECT count(*) FROM a JOIN b USING (name);
CREATE VIEW distinguished AS SELECT a.name IS DISTINCT FROM b.name FROM a, b;
CREATE VIEW nulled AS SELECT nullif(a.name, b.name) IS NULL FROM a, b;
CREATE VIEW chosen AS SELECT CASE a.name WHEN b.name THEN 'same' ELSE 'other' END FROM a, b;
CREATE VIEW listed AS SELECT a.name IN (SELECT name FROM b) FROM a;
CREATE TRIGGER t BEFORE UPDATE ON a FOR EACH ROW WHEN (old.tags IS DISTINCT FROM new.tags)
    EXECUTE FUNCTION suppress_redundant_updates_trigger();
"""


def test_an_operator_that_a_dump_cannot_name_stays_the_extensions(server):
    queries = "TABLE joined; TABLE distinguished; TABLE nulled; TABLE chosen; TABLE listed"
    with source(server, IMPLIED_OPERATORS) as old:
        dump = old.dump()
        expected = old.answers(queries).split()
    imported(server, dump)
    assert server.sql(queries, "app").split() == expected == ["1", "f", "t", "same", "t"]


def test_no_function_of_the_application_takes_the_place_of_the_systems(server):
    view = "CREATE MATERIALIZED VIEW v AS SELECT cardinality(ARRAY[nullif(1, 2)])"
    with source(server, f"CREATE EXTENSION citext; {view}") as old:
        dump = old.dump()
    server.sql("CREATE FUNCTION public.cardinality(int[]) RETURNS int RETURN -1", "app")
    assert "its operators were not on the search_path" in refusal(server, dump)
    imported(server, dump, options=COMPUTED_TOO)
    assert server.sql("TABLE v", "app") == "1"


@pytest.mark.parametrize("form", FORMATS)
def test_a_database_from_rds_loads_without_amazons_extensions(server, form):
    queries = "SELECT placed, current_setting('app.key') FROM recent; SELECT current_schema"
    with source(server, RDS) as old:
        dump = old.dump(*FORMATS[form])
        expected = old.answers(queries)
    assert "--without aws_s3,aws_commons\n" in refusal(server, dump)
    report = imported(server, dump, "aws_s3", "aws_commons")
    assert [each.partition(":")[0] for each in report["left_out"]["objects"]] == [
        "CREATE MATERIALIZED VIEW former.export_count",
        "CREATE INDEX by_connections ON former.export_count",
        "CREATE VIEW former.exports",
    ]
    assert server.sql("SELECT to_regclass('exports'); INSERT INTO orders DEFAULT VALUES RETURNING id", "app") == "2"
    server.sql("DELETE FROM orders WHERE id = 2", "app")
    if form == "plain":
        assert "does not record the database's settings" in report["differences"]
        assert "TimeZone is" in report["differences"]
    else:
        assert server.sql(queries, "app") == expected == "02.01.2020 05:00:00 JST|it's $1; secret\nformer"
        assert "left out: log_statement, synchronous_commit, default_transaction_read_only." in report["differences"]
        assert "analyst has work_mem" in report["differences"] and "secret" not in str(report)


@pytest.mark.parametrize("form", ["plain", "custom", "cluster"])
def test_a_whole_database_from_supabase_loads_without_its_extensions(server, form):
    with source(server, SUPABASE) as old:
        dump = old.dump(program=["pg_dumpall"]) if form == "cluster" else old.dump(*FORMATS[form])
        expected = old.answers(SUPABASE_QUERIES)
    assert "--without supabase_vault,pg_graphql\n" in refusal(server, dump)
    report = imported(server, dump, *OF_SUPABASE, options=AS_OWNER)
    assert report["left_out"] == {
        "extensions": ["supabase_vault", "pg_graphql"],
        "objects": ['CREATE VIEW vault.decrypted_secrets: relation "vault.secrets" does not exist'],
        "rows_of": ["vault.secrets"],
    }
    assert server.sql(SUPABASE_QUERIES, "app") == expected
    assert server.sql("SELECT count(*) FROM auth.users; CREATE EXTENSION hstore", "app") == "1"
    assert not server.sql("SELECT to_regrole('former')")


@pytest.mark.parametrize("rows", [(), ("--column-inserts",)])
@pytest.mark.parametrize("is_one_file", [False, True])
def test_the_files_of_supabases_cli_load(server, rows, is_one_file):
    with source(server, SUPABASE) as old:
        schema = old.cli_schema()
        data = old.cli_data(*rows)
        expected = old.answers(SUPABASE_QUERIES)
    options = (*AS_OWNER, "--accept=end")
    if is_one_file:
        assert "--without pg_graphql,supabase_vault,auth\n" in refusal(server, schema + data, *OF_SUPABASE)
        first = second = imported(server, schema + data, *OF_SUPABASE, "auth", options=options)
    else:
        assert "--accept settings,end\n" in refusal(server, schema, *OF_SUPABASE, options=AS_OWNER)
        first = imported(server, schema, *OF_SUPABASE, options=options)
        assert b"with --without auth\n" in run_import(server, data).stderr
        second = imported(server, data, "auth")
    (foreign_key,) = first["left_out"]["objects"]
    assert "users_id_fkey" in foreign_key and second["left_out"]["rows_of"] == ["auth.users"]
    assert "no line that marks its end" in first["differences"] and "auth.uid()" in first["differences"]
    assert server.sql(SUPABASE_QUERIES, "app") == expected


@pytest.mark.parametrize(
    "guard",
    [
        "CREATE TABLE t (a citext)",
        "CREATE TABLE t (a text); CREATE UNIQUE INDEX ON t ((a::citext))",
        "CREATE TABLE t (a text); CREATE POLICY p ON t AS RESTRICTIVE USING (a::citext = 'a')",
    ],
)
def test_no_table_and_nothing_that_restricts_one_is_left_out(server, guard):
    with source(server, f"CREATE EXTENSION citext; {guard}") as old:
        dump = old.dump()
    assert 'type "public.citext" does not exist' in refusal(server, dump, "citext")


def test_rows_for_a_missing_table_of_the_application_are_never_left_out(server):
    with source(server, "CREATE TABLE t AS SELECT 1") as old:
        dump = old.dump("--data-only")
    assert 'relation "public.t" does not exist' in refusal(server, dump, "auth")


def test_another_encoding_stops_the_import_until_it_is_accepted(server):
    with source(server, r'CREATE TABLE t AS SELECT chr(233) AS U&"\00E9"', "ENCODING LATIN1") as old:
        dump = old.dump("--format=custom")
    assert "--accept encoding\n" in refusal(server, dump, options=())
    assert "encoding was LATIN1" in imported(server, dump, options=["--accept=encoding"])["differences"]
    assert server.sql(r'SELECT ascii(U&"\00E9") FROM t', "app") == "233"


def test_a_schema_named_app_does_not_come_first_on_the_path(server):
    script = "SET ROLE former; CREATE TABLE t AS SELECT 'public'; CREATE SCHEMA app; CREATE TABLE app.t AS SELECT 'app'"
    with source(server, script) as old:
        dump = old.dump()
        without_owners = old.dump("--no-owner")
    assert "must name these schemas to find their tables: app." in imported(server, dump)["differences"]
    assert server.sql("TABLE t", "app") == "public"
    server.renew()
    assert "stands for the schema app" in imported(server, without_owners)["differences"]


def test_a_recorded_path_is_kept_even_if_it_lacks_an_extension(server):
    with source(server, HEROKU + "ALTER DATABASE old SET search_path = public, 'Odd, \"one';") as old:
        dump = old.dump("--format=custom")
        expected = old.answers(LOOKUP + "SHOW search_path")
    assert "lacks the extensions in heroku_ext" in imported(server, dump)["differences"]
    assert server.sql(LOOKUP + "SHOW search_path", "app") == expected


def test_a_setting_that_this_server_rejects_is_named(server):
    script = "UPDATE pg_db_role_setting SET setconfig = '{lc_monetary=xx_XX, of_a_later_version=1, work_mem=8MB}'"
    with source(server, f"ALTER DATABASE old SET work_mem = '8MB'; {script}") as old:
        dump = old.dump("--format=custom", "--dbname=dbname=old options='-c client_min_messages=error'", program=["pg_dump"])
    assert "--accept settings\n" in refusal(server, dump, options=())
    report = imported(server, dump)
    assert report["settings"] == ["work_mem"]
    assert re.search(r"left out: lc_monetary \(invalid value.*of_a_later_version \(unrecognized", report["differences"])


COMPUTED = """
CREATE EXTENSION citext;
ALTER DATABASE old SET timezone = 'Asia/Tokyo'; ALTER DATABASE old SET default_text_search_config = german;
\\connect old former
CREATE FUNCTION is_ann(name citext) RETURNS bool IMMUTABLE LANGUAGE sql AS $$SELECT name = 'ann'$$;
CREATE TABLE users (name citext, joined timestamptz, is_ann bool GENERATED ALWAYS AS (is_ann(name)) STORED);
INSERT INTO users VALUES ('ANN', '2020-01-01 20:00Z');
CREATE INDEX anns ON users (joined) WHERE is_ann(name);
CREATE FUNCTION everyone() RETURNS SETOF users LANGUAGE sql AS 'TABLE users';
CREATE MATERIALIZED VIEW days AS SELECT joined::date, is_ann(name), to_tsvector('Katzen') FROM everyone();
CREATE MATERIALIZED VIEW copied AS TABLE days;
SET tenant.id = 1; CREATE MATERIALIZED VIEW tenant AS SELECT current_setting('tenant.id');
"""


def test_materialized_views_are_filled_with_the_sources_settings_and_other_computed_data_is_named(server):
    query = "SELECT joined, is_ann, to_tsvector FROM copied"
    with source(server, COMPUTED) as old:
        dump = old.dump("--format=custom")
        expected = old.answers(query)
    assert "--accept computed\n" in refusal(server, dump, options=())
    differences = imported(server, dump, options=COMPUTED_TOO)["differences"]
    assert server.sql(query, "app") == expected == "2020-01-02|t|'katz':1"
    assert "Queries of public.tenant fail until you run REFRESH" in differences
    assert "citext as plain text: public.anns, public.users.is_ann." in differences
    assert server.sql("UPDATE users SET name = name RETURNING is_ann", "app") == "t"
    assert server.sql("REINDEX INDEX anns; SET enable_seqscan = off; SELECT name FROM users WHERE is_ann(name)", "app") == "ANN"


def test_an_index_of_earthdistance_loads(server):
    table = "CREATE TABLE shop AS SELECT 52.5 AS north, 13.4 AS east; CREATE INDEX ON shop USING gist (ll_to_earth(north, east))"
    with source(server, f"CREATE EXTENSION earthdistance CASCADE; {table}") as old:
        dump = old.dump()
    assert imported(server, dump)["tables"] == 1


def test_a_function_that_needs_a_search_path_is_named_with_a_remedy_that_works(server):
    script = """
    CREATE EXTENSION unaccent;
    CREATE FUNCTION slug(name text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN unaccent(name); END';
    CREATE TABLE users AS SELECT 'Ann' AS name; CREATE INDEX ON users (slug(name));
    """
    with source(server, script) as old:
        dump = old.dump()
        server.sql("ALTER FUNCTION slug SET search_path FROM CURRENT", database="old")
        repaired = old.dump()
    assert "the function public.slug seems to need one" in refusal(server, dump)
    assert imported(server, repaired)["tables"] == 1
