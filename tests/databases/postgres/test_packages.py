"""The Debian packages that a refusal names for PostgreSQL's extensions and libraries."""

from loggos.base.system_packages import install_advice
from loggos.databases.postgres.instance.packages import module_advice


def test_one_command_has_the_packages_of_all_modules_for_the_major_version():
    names = ["vector", "postgis", "postgis_raster", '"$libdir/pg_cron.so"', "pg_hint_plan", "plpython3u"]
    packages = [f"postgresql-18-{name}" for name in ("pgvector", "postgis-3", "cron", "pg-hint-plan")]
    assert module_advice(names, 18) == install_advice(*packages, "postgresql-plpython3-18")


def test_no_package_is_guessed_for_an_unknown_extension():
    advice = module_advice(["vector", "vektor"], 17)
    assert advice.startswith(install_advice("postgresql-17-pgvector"))
    assert "for vektor (Loggos knows none" in advice and "17-vektor" not in advice
