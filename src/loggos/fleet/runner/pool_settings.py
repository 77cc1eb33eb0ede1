"""Writes the files of the PgBouncer behind a database's pooled address. docs/decisions/pools.md explains the settings."""

from __future__ import annotations

from typing import Final, TypedDict

from loggos.fleet.runner.settings import LOOPBACK

POOL_PORT: Final = "+pool"  # the name of the pooled address among a service's ports; no workload has a port of that name
SETTINGS_FILE: Final = "pgbouncer.ini"
MONITOR: Final = "loggos_monitor_a"  # the user as which the agent gives PgBouncer commands; no role may end like this
CLIENTS_MAX: Final = 10_000
PREPARED_MAX: Final = 200  # statements on each connection to the database; the least recently used is prepared again
WAIT_S_MAX: Final = 120  # of a transaction for a connection
_LIFETIME_S: Final = 3_600
_CONNECT_S: Final = 35  # longer than the relay holds a connection


class PoolSettings(TypedDict):
    """What an agent tells its runner about one pool."""

    program: str
    account: str
    port: int  # that it prefers, or 0
    clients: list[int]  # the tasks that are given its address
    database: str
    default_name: str  # the application_name of a client that sends none
    size: int  # the connections to the database for each user
    passwords: dict[str, str]  # by user
    authority: str  # the database's CA as PEM, or "" on a cluster without security
    certificate: str  # with its key, for clients that insist on TLS


def pool_files(pool: PoolSettings, stable_port: int, *, is_draining: bool) -> dict[str, str]:
    """Return PgBouncer's files by name. While it `is_draining`, it closes each connection to the database once that is free."""
    settings = {
        "pool_mode": "transaction",
        "default_pool_size": pool["size"],
        "min_pool_size": 1,  # After a failed login, PgBouncer refuses clients until one succeeds. This makes it try by itself.
        "max_client_conn": CLIENTS_MAX,
        "max_prepared_statements": PREPARED_MAX,
        "query_wait_timeout": WAIT_S_MAX,
        "server_lifetime": 0 if is_draining else _LIFETIME_S,
        "server_connect_timeout": _CONNECT_S,
        "server_login_retry": 0.5,
        "ignore_startup_parameters": "extra_float_digits",  # JDBC sends it, with the effect of PostgreSQL's default
        "auth_type": "md5",
        "auth_file": "users.txt",
        "admin_users": MONITOR,
        "unix_socket_dir": "",
        "server_tls_sslmode": "disable",
        **dict.fromkeys(("log_connections", "log_disconnections", "log_stats", "log_pooler_errors"), 0),
    }
    files = {"users.txt": "".join(f'"{user}" "{password}"\n' for user, password in pool["passwords"].items())}
    if pool["authority"]:
        files |= {"ca.pem": pool["authority"], "pool.pem": pool["certificate"]}
        settings |= {"server_tls_sslmode": "verify-full", "server_tls_ca_file": "ca.pem", "client_tls_sslmode": "allow"}
        settings |= {"client_tls_cert_file": "pool.pem", "client_tls_key_file": "pool.pem"}
    database = f"{pool['database']} = host={LOOPBACK} port={stable_port} application_name='{pool['default_name']}'"
    lines = ["[databases]", database, "[pgbouncer]", *(f"{name} = {value}" for name, value in settings.items())]
    return {**files, SETTINGS_FILE: "\n".join(lines) + "\n"}
