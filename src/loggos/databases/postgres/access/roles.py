"""Compares PostgreSQL's roles with the wanted ones, and runs the statements that remove the difference.

The wanted roles are in `Logins`: OWNER, which is the application's role, and the roles that the user has declared in the *fleet
file*, Loggos's configuration. A declared role's `access` is "read", "write" or "replication", and the owner's is "". The
*administrator* is a person who changes roles by hand. Roles that Loggos manages are *marked* with a comment.

A role owns objects and has the privileges. After a *rotation* of the passwords, the role itself has no password, and its two
*users*, ROLE_a and ROLE_b, sign in by turns, so that two passwords can work at once. Each user is a member of the role, has the
role's settings, and has the setting `role`, so that its sessions act as the role. A *verifier* is a password's SCRAM hash.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from loggos.databases.postgres.access.logins import Logins, user_of, verifier
from loggos.databases.postgres.access.privileges import GRANT_MISSING
from loggos.databases.postgres.copying.leftovers import DROP_LEFTOVERS, HAS_LEFTOVERS
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.instance.server import Server
from loggos.fleet.managed.postgres.names import DATABASE, KEEPER, OWNER, REPLICATOR, SUPERUSER
from loggos.fleet.managed.postgres.role_rules import GROUPS, READS, WRITES

MARK: Final = "Managed by Loggos"  # A role with this comment loses its login when it is not wanted any more.
_DROP_S: Final = 60  # DROP DATABASE waits for a checkpoint.
# These groups of PostgreSQL also open the catalogs with passwords. Up to release 0.24.0, declared roles were their members.
_TOO_WIDE: Final = ("pg_read_all_data", "pg_write_all_data")
# PostgreSQL stores these settings as lists, whose items may be quoted.
_LIST_SETTINGS: Final = re.compile(r"search_path|temp_tablespaces|\w+_preload_libraries")
# These settings keep verifiers out of all logs and statistics. They also keep a commit from waiting for a standby, which may
# itself be unable to sign in until that commit.
_SESSION: Final = """
SET log_statement = none; SET log_min_duration_statement = -1; SET log_min_duration_sample = -1;
SET log_transaction_sample_rate = 0; SET log_min_error_statement = panic; SET track_activities = off;
SET pg_stat_statements.track = none; SET pgaudit.log = none;
SET synchronous_commit = local; SET default_transaction_read_only = off; SET lock_timeout = '1s';
"""
# This query returns a `_Catalog` as JSON.
_CATALOG: Final = f"""
SELECT json_build_object(
    'is_standby', pg_is_in_recovery(),
    'is_closed', EXISTS (SELECT FROM pg_database WHERE datname = '{DATABASE}' AND (datconnlimit = 0 OR NOT datallowconn)),
    'has_leftovers', {HAS_LEFTOVERS},
    'unsafe_subscriptions', ARRAY(
        SELECT json_build_array(datname, subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
        WHERE lower(subsynccommit) IN ('off', 'false', 'no', '0') AND datallowconn),
    'roles', json_object_agg(rolname, json_build_object(
        'can_login', rolcanlogin, 'is_superuser', rolsuper, 'is_replicator', rolreplication, 'verifier', rolpassword,
        'expires', coalesce(rolvaliduntil < 'infinity', false), 'has_no_connections', rolconnlimit = 0,
        'is_marked', shobj_description(r.oid, 'pg_authid') IS NOT DISTINCT FROM '{MARK}',
        'cannot_connect', EXISTS (
            SELECT FROM pg_database d WHERE datname = '{DATABASE}' AND NOT has_database_privilege(r.oid, d.oid, 'CONNECT')),
        'owns_objects', EXISTS (
            SELECT FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
            WHERE refclassid = 'pg_authid'::regclass AND refobjid = r.oid AND deptype = 'o' AND datname = '{DATABASE}'),
        'groups', ARRAY(SELECT pg_get_userbyid(roleid) FROM pg_auth_members WHERE member = r.oid),
        'settings', ARRAY(
            SELECT json_build_array(coalesce(datname, ''), unnest(setconfig))
            FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase WHERE setrole = r.oid),
        'sessions', ARRAY(
            SELECT json_build_array(pid, backend_type) FROM pg_stat_activity
            WHERE usesysid = r.oid AND backend_type IN ('client backend', 'walsender')))))
FROM pg_authid r;
"""
# Up to version 14, every role may create tables in the schema public. This leaves that privilege to the owner alone.
_CLOSE_PUBLIC: Final = f"""
SELECT 'GRANT CREATE ON SCHEMA public TO {OWNER}', 'REVOKE CREATE ON SCHEMA public FROM PUBLIC'
FROM pg_namespace WHERE nspname = 'public' AND has_schema_privilege('public', oid, 'CREATE') \\gexec
"""

logger = logging.getLogger("loggos.postgres")

_Settings = dict[tuple[str, str], tuple[str, ...]]  # The key is a database ("" for all) and a setting's name.


class _ActualRole(msgspec.Struct, frozen=True):
    """A role as PostgreSQL has it. The defaults are those of CREATE ROLE."""

    can_login: bool = False
    is_superuser: bool = False
    is_replicator: bool = False
    verifier: str | None = None
    expires: bool = False
    has_no_connections: bool = False
    is_marked: bool = False
    cannot_connect: bool = True
    owns_objects: bool = False
    groups: tuple[str, ...] = ()
    settings: tuple[tuple[str, str], ...] = ()  # each is a database, or "" for all, and "name=value"
    sessions: tuple[tuple[int, str], ...] = ()  # each is a process id and a backend_type


class _Catalog(msgspec.Struct, frozen=True):
    """The server's present roles. `is_closed` means that the application's database accepts no connections."""

    is_standby: bool
    is_closed: bool
    unsafe_subscriptions: list[tuple[str, str]]  # each is a database and a subscription whose synchronous_commit is off
    roles: dict[str, _ActualRole]
    has_leftovers: bool = False  # It has an SQL database of `loggos db copy`, which may still be running.

    def role(self, name: str) -> _ActualRole:
        return self.roles.get(name, _ActualRole())


class _Wanted(NamedTuple):
    """The wanted state of a role. Without a password, it cannot sign in by one. An attribute that is None is left unchanged."""

    name: str
    password: str | None
    is_superuser: bool | None = None
    is_replicator: bool | None = None


def _identifier(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _attributes(wanted: _Wanted, catalog: _Catalog) -> Iterator[str]:
    """Yield the CREATE ROLE or ALTER ROLE that gives a role its wanted password and attributes, if anything differs.

    A role without a password keeps LOGIN, because the background jobs of extensions need that.
    """
    actual = catalog.role(wanted.name)
    stored = verifier(wanted.password) if wanted.password else wanted.password
    clauses = []
    if not actual.can_login:
        clauses.append("LOGIN")
    if actual.expires:
        clauses.append("VALID UNTIL 'infinity'")
    if actual.has_no_connections:
        clauses.append("CONNECTION LIMIT -1")
    if wanted.is_superuser not in (None, actual.is_superuser):
        clauses.append("SUPERUSER" if wanted.is_superuser else "NOSUPERUSER")
    if wanted.is_replicator not in (None, actual.is_replicator):
        clauses.append("REPLICATION" if wanted.is_replicator else "NOREPLICATION")
    if stored != actual.verifier:
        clauses.append(f"PASSWORD {_literal(stored)}" if stored else "PASSWORD NULL")
    if clauses:
        verb = "ALTER" if wanted.name in catalog.roles else "CREATE"
        yield f"{verb} ROLE {_identifier(wanted.name)} {' '.join(clauses)}"


def _settings(actual: _ActualRole) -> _Settings:
    """Return a role's settings. The value of a list is split into its items, and any other value is one item."""
    settings: _Settings = {}
    for database, setting in actual.settings:
        name, _, value = setting.partition("=")
        # An item is either in double quotes, with "" for a quote, or a plain word, which PostgreSQL reads in lower case.
        items = re.findall(r'"((?:[^"]|"")*)"|([^,\s]+)', value) if _LIST_SETTINGS.fullmatch(name) else []
        settings[database, name] = tuple(quoted.replace('""', '"') or plain.lower() for quoted, plain in items) or (value,)
    return settings


def _acting_as(user: str, role: str, catalog: _Catalog) -> Iterator[str]:
    """Yield statements that make a user act as its role. The role's settings are copied, since PostgreSQL inherits none."""
    if role not in catalog.role(user).groups:
        yield f"GRANT {_identifier(role)} TO {_identifier(user)}"
    present = _settings(catalog.role(user))
    wanted = {("", "role"): (role,), **_settings(catalog.role(role))}
    for database, name in sorted(key for key in present | wanted if present.get(key) != wanted.get(key)):
        values = wanted.get((database, name))
        change = f"SET {_identifier(name)} = {', '.join(map(_literal, values))}" if values else f"RESET {_identifier(name)}"
        scope = f"IN DATABASE {_identifier(database)} " if database else ""
        yield f"ALTER ROLE {_identifier(user)} {scope}{change}"


def _privileges(role: str, access: str, catalog: _Catalog) -> Iterator[str]:
    """Yield what lets a role connect, and gives it exactly the groups of its `access`. The owner's access is ""."""
    actual = catalog.role(role)
    if role not in catalog.roles:
        # The server's TCP timeout is meant for frozen standbys, but would also disconnect a client that pauses while it reads.
        yield f"ALTER ROLE {_identifier(role)} SET tcp_user_timeout = 0"
    if actual.cannot_connect:
        yield f"GRANT CONNECT ON DATABASE {DATABASE} TO {_identifier(role)}"
    if not access:
        return
    for group in (READS, WRITES):
        if group in GROUPS[access] and group not in actual.groups:
            yield f"GRANT {_identifier(group)} TO {_identifier(role)}"
        elif group not in GROUPS[access] and group in actual.groups:
            yield f"REVOKE {_identifier(group)} FROM {_identifier(role)}"


def _adoption(name: str, actual: _ActualRole, groups: Sequence[str]) -> Iterator[str]:
    """Yield statements that strip an existing, unmarked role of its special attributes, and of all groups except `groups`."""
    yield f"ALTER ROLE {_identifier(name)} NOSUPERUSER NOCREATEROLE NOCREATEDB NOBYPASSRLS"
    yield from (f"REVOKE {_identifier(group)} FROM {_identifier(name)}" for group in actual.groups if group not in groups)


def _repairs(logins: Logins, catalog: _Catalog) -> Iterator[str]:
    """Yield the statements that make the wanted logins work, and that lock the marked roles which are no longer wanted."""
    if catalog.is_closed:
        yield f"ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true CONNECTION LIMIT -1"
    if any(role.access for role in logins.roles):
        yield from (f"CREATE ROLE {_identifier(group)}" for group in (READS, WRITES) if group not in catalog.roles)
    kept: set[str] = set()
    for role in logins.roles:
        # The role itself has a password only if it is among the accepted logins, which ends with its first rotation.
        passwords = {role.name: None} | {login.user: login.password for login in role.accepted}
        is_superuser = False if role.access else None  # the owner's attributes are left to the administrator
        is_replicator = role.access == "replication" if role.access else None
        kept |= passwords.keys()
        for user, password in passwords.items():
            if user != OWNER and user in catalog.roles and not catalog.roles[user].is_marked:
                yield from _adoption(user, catalog.roles[user], (role.name, *GROUPS.get(role.access, ())))
            yield from _attributes(_Wanted(user, password, is_superuser, is_replicator), catalog)
            if user == role.name:
                yield from _privileges(user, role.access, catalog)
            else:
                yield from _acting_as(user, role.name, catalog)
            if not catalog.role(user).is_marked:
                yield f"COMMENT ON ROLE {_identifier(user)} IS '{MARK}'"
    for name, actual in catalog.roles.items():
        if actual.is_marked and name not in kept and (actual.can_login or actual.verifier):
            yield f"ALTER ROLE {_identifier(name)} NOLOGIN PASSWORD NULL"


def _unwanted_sessions(logins: Logins, catalog: _Catalog) -> Iterator[int]:
    """Yield the process ids of marked users that may not sign in any more, or that replicate without that access."""
    access = {login.user: role.access for role in logins.roles for login in role.accepted}
    for name, actual in catalog.roles.items():
        if not actual.is_marked:
            continue
        for pid, kind in actual.sessions:
            if name not in access or (kind == "walsender" and access[name] in ("read", "write")):
                yield pid


def _read(sql: Callable[[str], str]) -> _Catalog:
    return msgspec.json.decode(sql(_SESSION + _CATALOG), type=_Catalog)


def _change(sql: Callable[[str], str], statements: Sequence[str]) -> None:
    sql(_SESSION + ";\n".join(("BEGIN", *statements, "COMMIT;")))


def _described(statements: Sequence[str]) -> list[str]:
    """Return statements for a log: each is cut before its first constant, which may be a password's verifier."""
    return [re.sub(r" E'.*", "", statement, flags=re.DOTALL) for statement in statements]


def reconcile(server: Server, logins: Logins) -> list[str]:
    """Let exactly these of the application's logins work, and end the sessions of former ones. Raises DatabaseError.

    Return the statements that were needed, without their values. A standby only ends sessions.
    """

    def sql(text: str) -> str:
        return server.sql(text, database="postgres")

    catalog = _read(sql)
    statements = [] if catalog.is_standby else list(_repairs(logins, catalog))
    if statements:
        _change(sql, statements)
        catalog = _read(sql)
        if again := list(_repairs(logins, catalog)):  # the users of a role that was just created lack its settings
            _change(sql, again)
    if pids := list(_unwanted_sessions(logins, catalog)):
        # This waits up to 1,000 ms for each session to end.
        sql(f"SELECT pg_terminate_backend(pid, 1000) FROM unnest(ARRAY{pids}) pid")
    if not catalog.is_standby:
        _tidy_objects(server, logins, catalog)
        # These steps may wait for the application's locks, which must hold up neither a recovery nor a rotation.
        granting = partial(_grant_data, server, logins)
        for step in granting, partial(_make_subscriptions_durable, server), partial(_drop_leftovers, server):
            try:
                statements += step(catalog)
            except DatabaseError as error:
                logger.warning("privileges, subscriptions or leftovers cannot be reconciled yet: %s", error)
    return _described(statements)


def _grant_data(server: Server, logins: Logins, catalog: _Catalog) -> list[str]:
    """Let the declared roles use the application's data and nothing else. Return the statements that took access away."""
    declared = [role.name for role in logins.roles if role.access]
    if not declared:
        return []
    too_wide = [(group, name) for name in declared for group in _TOO_WIDE if group in catalog.role(name).groups]
    revocations = [f"REVOKE {group} FROM {_identifier(name)}" for group, name in too_wide]
    # The grants come first, so that a role never lacks its access in between.
    server.sql(_SESSION + GRANT_MISSING + ";\n".join(revocations))
    return revocations


def _make_subscriptions_durable(server: Server, catalog: _Catalog) -> list[str]:
    """Make the subscriptions wait for the synchronous standby, and return the statements that were needed.

    By PostgreSQL's default, a subscription confirms changes that only the primary has. A publisher sends nothing twice, so a
    fail-over would lose them. No setting of the server changes that default.
    """
    statements = []
    for database, name in catalog.unsafe_subscriptions:
        statement = f"ALTER SUBSCRIPTION {_identifier(name)} SET (synchronous_commit = on)"
        server.sql(f"{_SESSION}{statement};", database=database)
        statements.append(statement)
    return statements


def _drop_leftovers(server: Server, catalog: _Catalog) -> list[str]:
    """Delete what a killed `loggos db copy` has left. That is no repair, so no statement is returned."""
    if catalog.has_leftovers:
        server.sql(_SESSION + DROP_LEFTOVERS, _DROP_S, "postgres")
    return []


def _tidy_objects(server: Server, logins: Logins, catalog: _Catalog) -> None:
    """Restrict the schema public if there are declared roles, and give each role the objects that its two users own.

    After SET ROLE NONE, a session creates objects in the name of its user, which the role's other user could not access.
    """
    script = _CLOSE_PUBLIC if any(role.access for role in logins.roles) else ""
    for role in logins.roles:
        for user in user_of(role.name, 1), user_of(role.name, 2):
            if catalog.role(user).is_marked and catalog.role(user).owns_objects:
                script += f"REASSIGN OWNED BY {_identifier(user)} TO {_identifier(role.name)};\n"
    if script:
        server.sql(_SESSION + script)


def reconcile_internal(sql: Callable[[str], str], passwords: Mapping[str, str]) -> list[str]:
    """Like `reconcile`, but for Loggos's own roles. `sql` runs a script and returns its output. Raises DatabaseError.

    KEEPER is a second superuser without a password, which can sign in only through the instance's private socket.
    """
    catalog = _read(sql)
    wanted = (
        _Wanted(SUPERUSER, passwords[SUPERUSER], is_superuser=True),
        _Wanted(REPLICATOR, passwords[REPLICATOR], is_replicator=True),
        _Wanted(KEEPER, None, is_superuser=True),
    )
    statements = [] if catalog.is_standby else [statement for role in wanted for statement in _attributes(role, catalog)]
    if statements:
        _change(sql, statements)
    return _described(statements)
