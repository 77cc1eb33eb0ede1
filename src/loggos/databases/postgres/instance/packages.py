"""Names the Debian packages of PostgreSQL's extensions and libraries, for the advice in a refusal.

An extension's name does not determine its package's, so this lists common ones. Debian and postgresql.org use the same names.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePath
from typing import Final

from loggos.base.system_packages import install_advice

_SAME_NAME: Final = (
    "age", "credcheck", "h3", "hll", "http", "hypopg", "icu_ext", "ip4r", "mysql_fdw", "orafce", "pg_hint_plan", "pg_qualstats",
    "pg_stat_kcache", "pg_wait_sampling", "pgaudit", "pglogical", "pgrouting", "pgtap", "plpgsql_check", "roaringbitmap", "rum",
    "semver", "tdigest", "tds_fdw", "timescaledb", "wal2json",
)
_OF_POSTGIS: Final = (
    "address_standardizer", "postgis", "postgis_raster", "postgis_sfcgal", "postgis_tiger_geocoder", "postgis_topology",
)
# The braces stand for PostgreSQL's major version.
_PACKAGES: Final = {
    **{name: f"postgresql-{{}}-{name.replace('_', '-')}" for name in _SAME_NAME},
    **{f"pg_{name}": f"postgresql-{{}}-{name}" for name in ("cron", "partman", "repack", "similarity", "squeeze")},
    **dict.fromkeys(_OF_POSTGIS, "postgresql-{}-postgis-3"),
    "vector": "postgresql-{}-pgvector",
    "pg_partman_bgw": "postgresql-{}-partman",
    "plperl": "postgresql-plperl-{}",
    "plpython3u": "postgresql-plpython3-{}",
    "pltcl": "postgresql-pltcl-{}",
}


def module_advice(names: Iterable[str], version: int) -> str:
    """Return a clause that says how all nodes get these extensions or libraries for a major version of PostgreSQL."""
    stems = dict.fromkeys(PurePath(name.strip('"')).stem for name in names)
    known = dict.fromkeys(_PACKAGES[stem].format(version) for stem in stems if stem in _PACKAGES)
    clauses = [install_advice(*known)] if known else []
    if unknown := [stem for stem in stems if stem not in _PACKAGES]:
        hint = f"Loggos knows none; Debian's names begin with postgresql-{version}-"
        clauses.append(f"find a package for {', '.join(unknown)} ({hint}) and {install_advice()}")
    return ", and ".join(clauses)
