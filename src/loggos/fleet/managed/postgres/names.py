"""The names that a PostgreSQL database's launcher, the agents and the state machine share."""

import hashlib
import re
from typing import Final

from loggos.fleet.managed.names import ARCHIVE_PREFIX
from loggos.fleet.specs.workloads import BUCKET_NAME

DATABASE: Final = "app"  # the same everywhere, like the roles, so that a restored copy may have any name
OWNER: Final = "app"
SUPERUSER: Final = "postgres"
REPLICATOR: Final = "replicator"
KEEPER: Final = "loggos"  # a second superuser, which can sign in only through an instance's private socket
API_USER: Final = "patroni"
API_PORT: Final = "patroni"
VOLUME: Final = "data"
NAMESPACES: Final = "/loggos/postgres"  # the parent of each database's namespace
# Znodes below a database's namespace.
VERSION_ZNODE: Final = "version"  # the major version of its data
WARNINGS_ZNODE: Final = "warnings"  # a JSON list with a sentence for each module that its primary runs without
SUSPENDED_ZNODE: Final = "suspended"  # a JSON list with a notice for each activity that its restore has turned off (copies.py)
# Files in an instance's $LOGGOS_SECRETS.
INSTANCE_FILE: Final = ".instance.json"
CERTIFICATE_FILE: Final = ".instance.pem"


def archive_bucket(database: str) -> str:
    """Return the bucket with a database's archive. No other workload can have it."""
    name = ARCHIVE_PREFIX + database
    if BUCKET_NAME.fullmatch(name) and "--" not in name:
        return name
    # The name is no valid bucket name, or could be mistaken for one of this form. So a digest keeps it unique.
    digest = hashlib.sha256(database.encode()).hexdigest()[:24]
    return f"{ARCHIVE_PREFIX}{re.sub('[^a-z0-9]', '-', database.lower())[:28]}--{digest}"


def authority_file(database: str) -> str:
    """Return the name of the file in $LOGGOS_SECRETS that has a database's CA."""
    return f".{database}.ca.pem"


def namespace_of(database: str) -> str:
    """Return the znode below which a database's instances keep their state."""
    return f"{NAMESPACES}/{database}"


def member_name(replica: int) -> str:
    """Return what Patroni calls an instance."""
    return f"replica-{replica}"


def login_variables(prefix: str, url: str, password: str, authority: str, *, is_only: bool, user: str = OWNER) -> dict[str, str]:
    """Return what a workload gets for a database besides its address. Many programs cannot take libpq's URL, only its parts."""
    parts = {"URL": url, "USER": user, "PASSWORD": password, "NAME": DATABASE, "CA_FILE": authority}
    parts["TLS_MODE"] = "verify-full" if "sslmode=" in url else "disable"  # not SSLMODE, which many programs already read
    variables = {f"{prefix}_{part}": value for part, value in parts.items()}
    if is_only:  # The workload uses no other PostgreSQL database.
        variables["DATABASE_URL"] = url
    return variables
