"""Lock-delay (Burrows, "The Chubby lock service", section 2.4): what happens when a holder loses a lock without releasing it.

Stock recipes find a lock's holder by listing its children. So the log entry that deletes a lost holder's znode also creates a
placeholder with the same marker and sequence number, and no client can see the queue without either. The placeholder has another
GUID, so that the holder cannot adopt it, and the czxid 0, which is no fencing token. lock_delay_timer.py ends it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.coordination.acl import permits
from loggos.coordination.commands import CREATED, TreeEvent
from loggos.coordination.lock_names import Contender, is_semaphore_gate, parse_contender
from loggos.coordination.lock_queue import is_waiting
from loggos.coordination.lock_table import LOCK_DELAY_LEVEL
from loggos.coordination.sessions import Session
from loggos.coordination.tree import Tree
from loggos.coordination.zookeeper.codec import PERM_READ
from loggos.protocols.lock_delay import PLACEHOLDER_OWNER, LockLoss, LossReason, placeholder_text

if TYPE_CHECKING:
    from loggos.coordination.operations import ApplyContext

IDENTIFIER_BYTES_MAX: Final = 200  # kept of a lost holder's data, which is usually "host:pid"


class LockLosses:
    """Records the losses of locks, and starts their delays. Call its methods before the holders' znodes are deleted."""

    def __init__(self, tree: Tree) -> None:
        self.tree = tree

    def session_lost(self, context: ApplyContext, session: Session, reason: LossReason) -> None:
        """Handle the locks of a session that ends without having been closed."""
        if context.stamps.level < LOCK_DELAY_LEVEL:
            return
        for contender in self._holders_of(session):
            loss = self._describe(context, contender, reason)
            delay_ms = self.tree.locks.delay_ms_of(contender.lock)
            if delay_ms and contender.placeholder not in self.tree.nodes:
                loss = replace(loss, delay_ms=delay_ms)
                self.add_placeholder(context, contender, loss)
            elif self._was_lost_with_predecessor(contender.lock, loss):
                continue
            self.tree.locks.record(contender.lock, loss)

    def deleted_by_other(self, context: ApplyContext, path: bytes) -> None:
        """Record that a lock is broken or its delay ended, if that is the effect of deleting another owner's ephemeral."""
        contender = parse_contender(path) if context.stamps.level >= LOCK_DELAY_LEVEL else None
        if contender is None:
            return
        locks = self.tree.locks
        loss = locks.placeholders.get(path)
        if loss is None:
            if not self.is_holder(contender):
                return
            loss = self._describe(context, contender, "broken")
        loss = replace(loss, broken_by=(context.session.user or context.session.address).decode(errors="replace"))
        if self.tree.undo is None:
            locks.record(contender.lock, loss)
        else:
            locks.uncommitted.append((contender.lock, loss))
            self.tree.undo.append((locks.uncommitted.pop, ()))

    def is_holder(self, contender: Contender) -> bool:
        """Return whether a contender holds its lock.

        Semaphores get no delay: Curator does not store their size, so the server cannot distinguish a holder from a waiter.
        """
        return not is_semaphore_gate(self.tree, contender.lock) and not is_waiting(self.tree, contender)

    def add_placeholder(self, context: ApplyContext, holder: Contender, loss: LockLoss) -> None:
        """Create the znode that keeps a holder's place. It has the holder's ACL, so that the same waiters can watch it."""
        tree = self.tree
        acl = tree.nodes[holder.path].acl
        data = placeholder_text(loss.delay_ms).encode()
        node = tree.create(holder.placeholder, holder.lock, data, acl, context.index, context.stamps.wall_ms, PLACEHOLDER_OWNER)
        node.czxid = 0
        tree.locks.placeholders[holder.placeholder] = loss
        tree.locks.placeholders_added += 1
        parent_acl = tree.nodes[holder.lock].acl
        context.events.append(TreeEvent(context.position, CREATED, holder.placeholder, context.index, acl, parent_acl))

    def forget_placeholder(self, path: bytes) -> None:
        """Drop the entry of a placeholder whose znode is being deleted."""
        placeholders = self.tree.locks.placeholders
        loss = placeholders.pop(path)
        if self.tree.undo is not None:
            self.tree.undo.append((placeholders.update, ({path: loss},)))

    def _holders_of(self, session: Session) -> list[Contender]:
        """Return a session's contenders that hold their locks, in the same order on every node."""
        contenders = filter(None, map(parse_contender, sorted(session.ephemerals)))
        return [each for each in contenders if self.is_holder(each)]

    def _was_lost_with_predecessor(self, lock: bytes, loss: LockLoss) -> bool:
        """Return whether a holder that excluded this contender was lost at the same instant, so that it only ever waited."""
        simultaneous = (each for each in self.tree.locks.losses.get(lock, ()) if each.lost_ms == loss.lost_ms)
        return any(not (each.is_shared and loss.is_shared) for each in simultaneous)

    def _describe(self, context: ApplyContext, holder: Contender, reason: LossReason) -> LockLoss:
        node = self.tree.nodes[holder.path]
        public_data = node.data if node.data and permits(node.acl, PERM_READ, ()) else b""
        identifier = public_data[:IDENTIFIER_BYTES_MAX].decode(errors="replace")
        return LockLoss(reason, node.czxid, identifier, node.owner, holder.is_shared, context.stamps.wall_ms)
