"""Warns the user where row-level security may treat the application differently after `loggos db import`.

An import loads a dump from another database, the *source*, and makes the application's role, OWNER, the owner of every table.
PostgreSQL exempts a table's owner from its policies unless row-level security is forced, and the policies may name other roles.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.postgres.names import OWNER

if TYPE_CHECKING:
    from loggos.databases.postgres.psql_pipe import PsqlPipe

_TABLES_SHOWN: Final = 10
# This lists the tables whose policies the application bypasses as their owner.
_BYPASSED: Final = f"""ARRAY(
    SELECT oid::regclass::text FROM pg_class
    WHERE relrowsecurity AND NOT relforcerowsecurity AND relowner = '{OWNER}'::regrole ORDER BY 1)"""
# This lists the roles that the policies of forced tables name, and whose privileges the application does not have.
_OTHER_ROLES: Final = f"""ARRAY(
    SELECT DISTINCT r.rolname FROM pg_policy JOIN pg_class c ON c.oid = polrelid JOIN pg_roles r ON r.oid = ANY(polroles)
    WHERE relrowsecurity AND relforcerowsecurity AND NOT pg_has_role('{OWNER}', r.oid, 'USAGE') ORDER BY 1)"""


def policy_differences(psql: PsqlPipe) -> list[str]:
    """Return a sentence if the application may see more rows than it did in the source, and one if it may see fewer."""
    differences = []
    if tables := psql.ask(_BYPASSED):
        names = ", ".join(tables[:_TABLES_SHOWN])
        if len(tables) > _TABLES_SHOWN:
            names += f" and {len(tables) - _TABLES_SHOWN} more"
        differences.append(
            f"Row-level security does not restrict {OWNER} in these tables, because it owns them: {names}. "
            "If it restricted the application in the source, run ALTER TABLE with FORCE ROW LEVEL SECURITY."
        )
    if roles := psql.ask(_OTHER_ROLES):
        differences.append(
            f"The policies for these roles do not apply to {OWNER}, so it may see other rows, or none: {', '.join(roles)}. "
            f"If the application had such a role in the source, GRANT that role TO {OWNER} as the superuser."
        )
    return differences
