"""The names of a managed Redis's user, ports, files, znodes and environment variables.

They are shared by the cluster's state machine, the agent process on each node, and the *launcher*, which is the main process of
each *instance* (replica) and starts Redis and Sentinel.
"""

from typing import Final

ADMIN: Final = "loggos"  # the Redis user as which the launcher, Sentinel and the replicas sign in
API_PORT: Final = "api"  # This and the next are the names of an instance's further ports.
SENTINEL_PORT: Final = "sentinel"
TEST_KEY: Final = "loggos:test"  # The health check writes this key as the application's user. It expires at once.
VOLUME: Final = "data"  # the name of the persistent directory that holds an instance's data
SNAPSHOT: Final = "snapshot"  # the folder in the volume that backups copy
# Files in an instance's private directory, $LOGGOS_SECRETS.
INSTANCE_FILE: Final = ".instance.json"
CERTIFICATE_FILE: Final = ".instance.pem"
AUTHORITY_FILE: Final = ".authority.pem"


def namespace_of(name: str) -> str:
    """Return the znode below which each instance of the Redis `name` publishes its status, under its replica's number."""
    return f"/loggos/redis/{name}"


def login_variables(prefix: str, url: str, user: str, password: str, authority: str, *, is_only: bool) -> dict[str, str]:
    """Return the environment variables with which a client signs in to a Redis. Their names begin with `prefix`.

    `authority` is the path of the CA's certificate.
    """
    parts = {"URL": url, "USER": user, "PASSWORD": password, "CA_FILE": authority}
    variables = {f"{prefix}_{part}": value for part, value in parts.items()}
    if is_only:  # The workload uses no other Redis.
        variables["REDIS_URL"] = url
    return variables
