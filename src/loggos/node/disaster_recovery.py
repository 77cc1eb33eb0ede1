"""What is left of a cell that has lost the data of a majority, made the beginning of a new one (docs/operations.md).

Offline, and only because an operator says so: what the lost nodes alone had acknowledged is gone, and nobody can tell what that
was. So nothing may pass for it: the state becomes a snapshot of a cell with a founding of its own, whose index lies above all
that the old one can have given out (rule 9), and in which nobody has promised or accepted anything yet.

The other voters join it empty. By the hello of the node that has the state (Standing.RECOVERED) they know that they are voters of
the second kind, REFOUNDED. Only the snapshot says that these may vote, so they keep silent until they hold it: no quorum can
begin without the state. Must not know any service.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from loggos.base.errors import DamageError
from loggos.base.ids import NO_BALLOT, Ballot, Incarnation, Index, NodeId, Slot
from loggos.base.interfaces import Disk, Entropy
from loggos.base.limits import SEGMENT_BYTES
from loggos.base.recovery_floor import RecoveryFloor
from loggos.consensus.types import Entry, EntryKind, Membership, Voter
from loggos.node.registry import StateMachineRegistry
from loggos.node.snapshots.meta import decode_meta, make_meta
from loggos.storage import identity as identities
from loggos.storage import journal, snapshots
from loggos.storage.identity import CLUSTER_ID_BITS, FIRST_CLUSTER_ID, Identity
from loggos.storage.recovery import JournalRecovery
from loggos.storage.snapshots import SnapshotStore

RECOVERED_INCARNATION = Incarnation(2)  # of all its voters
BEFORE_RECOVERY = "before-recovery"  # the directories before-recovery-N hold the logs that were set aside


async def read_state(disk: Disk, registry: StateMachineRegistry) -> list[DamageError]:
    """Bring an empty registry as far as the directory goes, and say what of it cannot be read. Changes nothing there."""
    damages: list[DamageError] = []
    origin = NO_BALLOT
    try:
        reader = await (await SnapshotStore.open(disk)).latest()
    except DamageError as damage:
        damages.append(damage)
        reader = None
    if reader is not None:
        damages += reader.skipped
        registry.restore([chunk async for chunk in reader.chunks()])
        origin = Ballot(decode_meta(reader.meta).origin_applied)
    recovery = JournalRecovery(disk, journal.DIRECTORY, SEGMENT_BYTES)
    try:
        await recovery.scan()
    except DamageError as damage:
        damages.append(damage)  # what comes before it has been found
    for payload in accepted_payloads(recovery.found.entries, registry.slot, origin):
        registry.apply(Slot(registry.slot + 1), payload)
    return damages


def accepted_payloads(entries: Mapping[Slot, Entry], after: Slot, origin: Ballot) -> Iterator[bytes]:
    """What this node accepted after a slot, up to the first gap: each batch as the state machine is given it, a no-op as b"". Any
    of it may have been acknowledged. A batch counts only within an unbroken run of its leader's, as ever (rule 1)."""
    while (entry := entries.get(after := Slot(after + 1))) is not None:
        if entry.kind is EntryKind.NOOP:
            origin = entry.origin
        elif entry.origin != origin:
            origin = NO_BALLOT
        yield entry.payload if entry.kind is EntryKind.DATA and entry.origin == origin else b""


def new_identity(old: Identity, entropy: Entropy) -> Identity:
    """Of the same node, in the new cell."""
    cluster_id = FIRST_CLUSTER_ID + entropy.below(1 << CLUSTER_ID_BITS)
    return msgspec.structs.replace(old, incarnation=RECOVERED_INCARNATION, founding=cluster_id, has_journal=False, is_lost=False)


async def write_recovered_state(disk: Disk, registry: StateMachineRegistry, identity: Identity, floor: RecoveryFloor) -> None:
    """Make an empty directory that of the node which brings this state into the new cell. Its identity is written last."""
    registry.index = Index(floor.next_id(registry.index))
    vouches_from = Slot(registry.slot + 1)
    membership = Membership({NodeId(voter): Voter(RECOVERED_INCARNATION, vouches_from) for voter in identity.voters}, {})
    writer = await (await SnapshotStore.open(disk)).begin(registry.slot)
    for chunk in registry.snapshot():
        await writer.add(chunk)
    await writer.commit(make_meta(registry.slot, registry.index, NO_BALLOT, membership).encode())
    await identities.write(disk, identity)


async def retire_log(disk: Disk) -> str:
    """Move the log and the identity to a new directory, and return its name. The node then joins like an empty one, but with its
    blocks and partitions. After a crash, run it again: the identity moves last."""
    aside = await identities.unused_name(disk, BEFORE_RECOVERY)
    await disk.make_directory(aside)
    await disk.sync_dir("")
    for name in (journal.DIRECTORY, snapshots.DIRECTORY, identities.PATH):
        if name in await disk.list(""):
            await disk.rename(name, f"{aside}/{name}")
            await disk.sync_dir(aside)
            await disk.sync_dir("")
    return aside


async def has_retired_log(disk: Disk) -> bool:
    """Return whether `loggos recover` has set a log aside in this data directory."""
    return any(name.startswith(f"{BEFORE_RECOVERY}-") for name in await disk.list(""))


async def install_recovered_state(disk: Disk) -> str:
    """What was made in `recovered/` becomes the data of this directory; what was here is kept, in the directory whose name this
    gives. After a crash in the middle do it again: until the identity moves, the last of all, no node starts here."""
    aside = await identities.unused_name(disk, BEFORE_RECOVERY)
    await disk.make_directory(aside)
    await disk.sync_dir("")
    new = await disk.list(identities.RECOVERED)
    for name in (identities.PATH, journal.DIRECTORY, snapshots.DIRECTORY):
        if name in await disk.list("") and (name != snapshots.DIRECTORY or name in new):
            await disk.rename(name, f"{aside}/{name}")
    await disk.sync_dir(aside)
    for name in (snapshots.DIRECTORY, identities.PATH):
        if name in new:
            await disk.rename(f"{identities.RECOVERED}/{name}", name)
            await disk.sync_dir("")
    await disk.remove(identities.RECOVERED)
    await disk.sync_dir("")
    return aside
