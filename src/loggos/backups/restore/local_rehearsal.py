"""`loggos up --rehearsal`, which starts a cluster only as a rehearsal."""

from __future__ import annotations

import time
from pathlib import Path

from loggos.backups.capture.rehearsal import is_rehearsal, mark_as_rehearsal
from loggos.backups.restore.first_start import ORIGINAL_FILE
from loggos.backups.restore.from_backup import RESTORED_ENTRIES
from loggos.backups.restore.recovery import offline_registry
from loggos.base.errors import ConfigError
from loggos.base.recovery_floor import RecoveryFloor
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run
from loggos.node.disaster_recovery import read_state, write_recovered_state
from loggos.storage import identity as identities


def ensure_rehearsal(data: Path) -> None:
    """Make a restored node that has never run a rehearsal. Raises ConfigError for any other node, unless it is one already."""
    if not (data / identities.PATH).exists() or not run(lambda: _ensure(data)):
        raise ConfigError(
            f"{data} holds neither a rehearsal nor a restore that has yet to start: "
            "run `loggos restore URL --data DIR --rehearsal` with an empty directory"
        )
    (data / ORIGINAL_FILE).unlink(missing_ok=True)  # a rehearsal may run beside its original


async def _ensure(data: Path) -> bool:
    env = HostEnvironment(data)
    try:
        is_unused = set(await env.disk.list("")) - {ORIGINAL_FILE} == set(RESTORED_ENTRIES)
        registry = offline_registry()
        report = await read_state(env.disk, registry)
        if is_rehearsal(registry):
            return True
        identity = await identities.load(env.disk)
        if not is_unused or report.damages or identity is None or identity.has_journal:
            return False
        mark_as_rehearsal(registry)
        await write_recovered_state(env.disk, registry, identity, RecoveryFloor(time.time_ns() // 1_000_000))
        return True
    finally:
        await env.close()
