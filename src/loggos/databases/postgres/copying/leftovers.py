"""Names the SQL databases that a copy creates in its target's server, and deletes those that a killed copy has left.

A copy holds an advisory lock in the database postgres from its start to its end. Only the holder of that lock deletes them.
"""

from __future__ import annotations

from typing import Final

INCOMING: Final = "loggos_copy"  # is filled, and then takes the name of the application's database
REPLACED: Final = "loggos_replaced"  # the application's former database, between that exchange and its deletion
TRY_LOCK: Final = "SELECT pg_try_advisory_lock(hashtext('loggos db copy'))"
DROPS: Final = tuple(f"DROP DATABASE IF EXISTS {name} (FORCE)" for name in (INCOMING, REPLACED))
HAS_LEFTOVERS: Final = f"EXISTS (SELECT FROM pg_database WHERE datname IN ('{INCOMING}', '{REPLACED}'))"
# This script for psql deletes nothing while a copy runs.
DROP_LEFTOVERS: Final = f"""
{TRY_LOCK} AS is_abandoned \\gset
\\if :is_abandoned
{"; ".join(DROPS)};
\\endif
"""
