"""On a real cluster, an imported database keeps its source's answers through a rotation and a restore."""

import pytest

from tests.databases.postgres.kit import apply, needs_postgres
from tests.databases.postgres.plain import plain_server
from tests.databases.postgres.test_imports import source
from tests.databases.postgres.test_same_answers import CUSTOM, NAMES, ROWS, SWEDISH, TENANTS, TEXT
from tests.fleet.running import running_fleet

pytestmark = [pytest.mark.process, needs_postgres]

FLEET_FILE = """
[application]
name = "shop"

[postgres.db]
roles.reports = "read"
"""


def test_an_imported_database_and_its_copies_answer_as_the_source(tmp_path):
    script = TENANTS.format(owner="former", web="web") + NAMES + "GRANT SELECT ON people TO web"
    with plain_server() as server:
        server.variables["PGCLIENTENCODING"] = "UTF8"
        with source(server, script, SWEDISH) as old:
            (tmp_path / "old.dump").write_bytes(old.dump(CUSTOM))
            expected = old.answers(TEXT + ROWS, "web")
    with running_fleet(1) as fleet:

        def psql(name, text, *options, check=True):
            return fleet.cli("db", "psql", name, *options, "--", "-Atq", input=text, check=check)

        apply(fleet, tmp_path, FLEET_FILE)
        refused = fleet.cli("db", "import", "shop.db", "old.dump", cwd=tmp_path, check=False)
        assert refused.returncode == 1 and "--as-role" in refused.stderr, refused.stderr
        fleet.cli("db", "import", "shop.db", "old.dump", "--as-role", "web,tenants", cwd=tmp_path)
        assert psql("shop.db", TEXT + ROWS).stdout.strip() == expected

        reports = psql("shop.db", "SELECT count(*) FROM people; TABLE pg_authid", "--role", "reports", check=False)
        assert reports.stdout.strip() == "6" and "permission denied for table pg_authid" in reports.stderr

        fleet.cli("db", "rotate", "shop.db")
        assert psql("shop.db", TEXT + ROWS).stdout.strip() == expected

        header = fleet.cli("db", "dump", "shop.db").stdout.partition("\n")[0]
        assert '"ICU_LOCALE":"sv-SE"' in header and '"timezone":"Asia/Tokyo"' in header

        fleet.cli("db", "restore", "shop.db", "--as", "copy")
        assert psql("shop.copy", TEXT + ROWS).stdout.strip() == expected
