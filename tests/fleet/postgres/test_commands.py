"""`loggos db` on one secured node."""

import json

import pytest

from tests.fleet.postgres.kit import SHOP, apply, needs_postgres
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, needs_postgres]


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with running_fleet(1, secure=True) as fleet:
        apply(fleet, tmp_path_factory.mktemp("shop"), SHOP)
        wait_for(lambda: "shop.db: ready" in fleet.cli("db", "show", "shop.db").stdout)
        yield fleet


def test_a_dump_goes_out_and_in_and_a_script_stops_at_its_first_error(fleet):
    script = "CREATE TABLE t AS SELECT 'é' || generate_series(1, 50000) AS v;\nSELECT nonsense;\nDROP TABLE t;\n"
    assert fleet.cli("db", "psql", "shop.db", input=script, check=False).returncode == 3
    dump = fleet.cli("db", "dump", "shop.db").stdout
    script = f"DROP TABLE t;\n{dump}\nSELECT user, min(v), count(*) FROM public.t;"
    assert fleet.cli("db", "psql", "shop.db", "--", "-Atq1", input=script).stdout.strip() == "app|é1|50000"


@pytest.mark.parametrize(
    ("words", "advice"),
    [("switchover shop.db", "replicas = 3"), ("psql shop.web", "loggos db ls"), ("dump shop.db -- -f out", "> FILE")],
)
def test_a_mistake_gets_advice(fleet, words, advice):
    done = fleet.cli("db", *words.split(), check=False)
    assert done.returncode and advice in done.stderr


def test_a_user_sees_only_what_it_may_view(fleet, tmp_path):
    def as_eve(*words):
        return fleet.cli("db", *words, "--profile", "eve.profile", cwd=tmp_path, check=False)

    fleet.cli("user", "add", "eve", cwd=tmp_path)
    assert "no databases" in as_eve("ls").stdout
    fleet.cli("grant", "eve", "fleet", "shop.db", "--op", "view")
    (seen,) = json.loads(as_eve("ls", "--json").stdout)["databases"]
    assert (seen["instances"][0]["role"], seen["used_by"]) == ("primary", [])
    assert "--op exec" in as_eve("psql", "shop.db").stderr


@pytest.mark.full
def test_psql_says_that_a_database_has_no_primary(fleet, tmp_path):
    (tmp_path / "fleet.toml").write_text("[postgres.absent]\nversion = 98")
    fleet.cli("fleet", "apply", "--detach", cwd=tmp_path)
    done = fleet.cli("db", "psql", "absent", check=False)
    assert done.returncode == 1 and "has no primary: see `loggos fleet why absent`" in done.stderr, done.stderr


def test_references_that_cannot_be_replaced_get_warnings(fleet, tmp_path):
    env = 'env = { A = "${DB_USER}", B = "${A}", C = "${PORT}", DB_NAME = "${DB_NAME}" }'
    (tmp_path / "fleet.toml").write_text(SHOP.replace("shop", "wiki").replace("[defaults]", f"[defaults]\n{env}"))
    warnings = " ".join(fleet.cli("fleet", "apply", "--dry-run", cwd=tmp_path).stderr.split())
    assert [warnings.count(each) for each in ("of its own", "ports are chosen", "refers to itself")] == [1, 1, 1], warnings


def test_a_misspelt_reference_gets_a_warning(fleet, tmp_path):
    fleet.cli("secret", "set", "KEY", "--app", "blog", "--generate")
    env = 'env = { A = "${DB_ADRESS} ${DB_URL} ${DATABASE_URL} ${DB_PORT_PATRONI} ${KEY} ${LOGGOS_NODE}", B = "${DB_ADRESS}" }'
    (tmp_path / "fleet.toml").write_text(SHOP.replace("shop", "blog").replace("[defaults]", f"[defaults]\n{env}"))
    warnings = " ".join(fleet.cli("fleet", "apply", "--dry-run", cwd=tmp_path).stderr.split())
    assert warnings.count("is unknown") == 1 and "did you mean DB_ADDRESS?" in warnings, warnings
