"""History checkers in the style of Jepsen: pure functions from the clients' history and the log to a list of violations.

- `history`: the values of a history: operations, log entries and watch events.
- `matching`: matches log entries to client operations, by their content, for logs that do not say which request caused an entry.
- `model`: a simple model of the znode tree, independent of the real one.
- `witness`: checks every reply against the order of the log. It runs on every simulated seed.
- `linearizable`: a black-box linearizability search per key, for short histories.
- `watches`: the watch guarantees.
- `locks`: fencing tokens, mutual exclusion, guarded writes and exact counters.

The checkers may import loggos.base. They must not import asyncio, time, random, os, or the production code that they check.
"""

from __future__ import annotations

from loggos.sim.checkers.history import Applied, History, Operation, Outcome, Reply, Request, StatView, Violation, WatchEvent
from loggos.sim.checkers.linearizable import Call, Verdict, check_linearizable
from loggos.sim.checkers.locks import Grant, GuardedWrite, check_counter, check_grants, check_guarded_writes
from loggos.sim.checkers.matching import assign_sequences
from loggos.sim.checkers.model import Tree
from loggos.sim.checkers.watches import check_watches
from loggos.sim.checkers.witness import WitnessRules, check_witness

__all__ = [
    "Applied",
    "Call",
    "Grant",
    "GuardedWrite",
    "History",
    "Operation",
    "Outcome",
    "Reply",
    "Request",
    "StatView",
    "Tree",
    "Verdict",
    "Violation",
    "WatchEvent",
    "WitnessRules",
    "assign_sequences",
    "check_counter",
    "check_grants",
    "check_guarded_writes",
    "check_linearizable",
    "check_watches",
    "check_witness",
]
