"""The names of a managed PostgreSQL database's roles, znodes, files, bucket and environment variables.

They are shared by the cluster's state machine, the agent process on each node, and the launcher, which starts Patroni. A
database's *namespace* is its subtree in the cluster's ZooKeeper tree, and its *archive* is its base backups and WAL.
"""

import hashlib
import re
from typing import Final

from loggos.fleet.managed.names import ARCHIVE_PREFIX
from loggos.fleet.specs.workloads import BUCKET_NAME

# The SQL database and the roles have the same names in every deployment, so a backup can be restored under any workload name.
DATABASE: Final = "app"
OWNER: Final = "app"  # the role that owns the data, and as which the application connects
SUPERUSER: Final = "postgres"
REPLICATOR: Final = "replicator"
KEEPER: Final = "loggos"  # a second superuser, which can sign in only through an instance's private socket
API_USER: Final = "patroni"  # the user of Patroni's REST API
API_PORT: Final = "patroni"  # the name of that API's port among the instance's ports
VOLUME: Final = "data"  # the name of the persistent directory that holds an instance's data
NAMESPACES: Final = "/loggos/postgres"  # the parent of each database's namespace
# Znodes below a database's namespace.
VERSION_ZNODE: Final = "version"  # the major version of its data
WARNINGS_ZNODE: Final = "warnings"  # a JSON list with a sentence for each module that its primary runs without
SUSPENDED_ZNODE: Final = "suspended"  # a JSON list with a notice for each activity that was turned off in a restored copy
# Files in an instance's private directory, $LOGGOS_SECRETS.
INSTANCE_FILE: Final = ".instance.json"
CERTIFICATE_FILE: Final = ".instance.pem"


def archive_bucket(database: str) -> str:
    """Return the bucket with a database's archive. No other workload can have it."""
    name = ARCHIVE_PREFIX + database
    if BUCKET_NAME.fullmatch(name) and "--" not in name:
        return name
    # The name is not a valid bucket name, or has "--" like the result below. A readable part and a digest give a unique name, and
    # both are cut to fit the 63 characters of a bucket's name.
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
    """Return the environment variables with which a client signs in to a database. Their names begin with `prefix`.

    `authority` is the path of the CA's certificate. The URL's parts are given too, because many programs cannot take libpq's URL.
    """
    parts = {"URL": url, "USER": user, "PASSWORD": password, "NAME": DATABASE, "CA_FILE": authority}
    parts["TLS_MODE"] = "verify-full" if "sslmode=" in url else "disable"  # not SSLMODE, which many programs already read
    variables = {f"{prefix}_{part}": value for part, value in parts.items()}
    if is_only:  # The workload uses no other PostgreSQL database.
        variables["DATABASE_URL"] = url
    return variables


def pooled_url_variables(prefix: str, url: str, *, is_only: bool) -> dict[str, str]:
    """Return the variables with a database's pooled URL."""
    variables = {f"{prefix}_POOLED_URL": url}
    if is_only:
        variables["DATABASE_POOLED_URL"] = url
    return variables
