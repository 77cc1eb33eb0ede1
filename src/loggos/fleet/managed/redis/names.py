"""The names that a Redis's launcher, the agents and the state machine share."""

from typing import Final

ADMIN: Final = "loggos"  # the user of the launcher, of Sentinel and of replication
API_PORT: Final = "api"
SENTINEL_PORT: Final = "sentinel"
TEST_KEY: Final = "loggos:test"  # which a launcher writes as the application, and which expires at once
VOLUME: Final = "data"
SNAPSHOT: Final = "snapshot"  # the folder in the volume that backups copy
# Files in an instance's $LOGGOS_SECRETS.
INSTANCE_FILE: Final = ".instance.json"
CERTIFICATE_FILE: Final = ".instance.pem"
AUTHORITY_FILE: Final = ".authority.pem"


def namespace_of(name: str) -> str:
    """Return the znode below which each instance publishes its report, under its replica's number."""
    return f"/loggos/redis/{name}"


def login_variables(prefix: str, url: str, user: str, password: str, authority: str, *, is_only: bool) -> dict[str, str]:
    """Return what a workload gets for a Redis besides its address."""
    parts = {"URL": url, "USER": user, "PASSWORD": password, "CA_FILE": authority}
    variables = {f"{prefix}_{part}": value for part, value in parts.items()}
    if is_only:  # The workload uses no other Redis.
        variables["REDIS_URL"] = url
    return variables
