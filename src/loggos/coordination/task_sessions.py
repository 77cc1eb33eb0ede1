"""Ties ZooKeeper sessions to the fleet's tasks, so that a task's writes are fenced by the log entry that ends it.

The state machine knows the tasks that are admitted and have not ended. An auth request with the scheme `TASK` ties a session to
one of them, and ends the session if the task is not among them. When a task ends, its sessions end at the same log index. So an
ordinary write needs no check of its own: a task that has ended has no session.
"""

from __future__ import annotations

from loggos.base.events import Event, TaskAdmitted, TaskEnded
from loggos.base.ids import Index, Stamps
from loggos.base.task_identity import parse_task
from loggos.coordination.commands import Outcome
from loggos.coordination.operations import ApplyContext, OperationRejection, TreeOperations
from loggos.coordination.zookeeper.codec import AUTH_FAILED

CONSUMES = (TaskAdmitted, TaskEnded)


def tie(operations: TreeOperations, context: ApplyContext, identity: bytes) -> None:
    """Tie the session to the task whose id is `identity`, or end the session and reject with AuthFailed."""
    session = context.session
    task = parse_task(identity.decode("ascii", "replace"))
    if task not in operations.sessions.tasks or session.task not in (0, task):
        operations.end_session(context, session, "task-ended")
        context.closed = True
        raise OperationRejection(AUTH_FAILED)
    session.task = task
    operations.sessions.tasks[task].add(session.id)


def handle_event(operations: TreeOperations, index: Index, stamps: Stamps, event: Event) -> Outcome:
    """Record that a task was admitted or has ended. Return the sessions and ephemeral znodes that end with it, as an outcome."""
    sessions = operations.sessions
    outcome = Outcome([])
    if isinstance(event, TaskAdmitted):
        sessions.tasks.setdefault(event.task, set())
    elif isinstance(event, TaskEnded):
        for session_id in sorted(sessions.tasks.pop(event.task, ())):
            session = sessions[session_id]
            sessions.before_change(session)
            context = ApplyContext(session, stamps, False)
            context.index = index
            operations.end_session(context, session, "task-ended")
            outcome.events = [*outcome.events, *context.events]
            outcome.ended = [*outcome.ended, *context.ended]
    return outcome
