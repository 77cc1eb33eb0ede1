"""Matches log entries to client operations by content, for logs that do not say which request caused an entry.

A session's operations reach the log in the order of sending. So its entries are a subsequence of its operations, from which only
indeterminate or rejected operations may be missing. Entries are matched by content. If several assignments fit, one that omits no
acknowledged operation is chosen. The cost is linear if requests differ, and otherwise grows with the number of consecutive equal
requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from loggos.sim.checkers.history import NOT_APPLIED, WRITES, Applied, Operation, Outcome


def must_be_in_log(operation: Operation) -> bool:
    """Return whether the reply to a write proves that it is in the replicated log, as a success or with an error."""
    return operation.outcome is Outcome.KNOWN and operation.reply is not None and operation.reply.code not in NOT_APPLIED


def assign_sequences(operations: Sequence[Operation], log: Sequence[Applied]) -> list[Applied]:
    """Return a copy of the log in which each write has the `sequence` number of the client operation that caused it.

    Entries are matched to operations by their content. An unmatched entry gets 0, which `check_witness` reports as a violation.
    """
    sent: dict[int, list[Operation]] = {}
    for operation in operations:
        if operation.request.kind in (*WRITES, "close"):
            sent.setdefault(operation.session, []).append(operation)
    entries: dict[int, list[int]] = {}
    for position, entry in enumerate(log):
        if entry.request.kind in (*WRITES, "close"):
            entries.setdefault(entry.session, []).append(position)
    numbered = list(log)
    for session, positions in entries.items():
        mine = sorted(sent.get(session, []), key=lambda operation: operation.sequence)
        for position, sequence in zip(positions, _fit(mine, [log[position] for position in positions]), strict=True):
            numbered[position] = replace(numbered[position], sequence=sequence)
    return numbered


def _fit(operations: list[Operation], entries: list[Applied]) -> list[int]:
    """Find which of one ZooKeeper session's `operations` caused each of its log `entries`, by comparing their requests in order.

    Return the operation's sequence number for each entry, or 0 if none matches.
    """
    layers: list[dict[int, int]] = []  # per entry: candidate position of its operation -> position of the previous one
    reached: dict[int, int] = {-1: -1}
    for entry in entries:
        layer: dict[int, int] = {}
        for before in reached:
            for position in range(before + 1, len(operations)):
                if operations[position].request == entry.request:
                    layer.setdefault(position, before)
                if must_be_in_log(operations[position]):
                    break
        if not layer:
            break
        layers.append(layer)
        reached = layer
    return _trace_back(operations, layers, len(entries))


def _trace_back(operations: list[Operation], layers: list[dict[int, int]], count: int) -> list[int]:
    sequences = [0] * count
    if not layers:
        return sequences
    last_required = max((at for at, operation in enumerate(operations) if must_be_in_log(operation)), default=-1)
    ends = [position for position in layers[-1] if position >= last_required]
    position = ends[0] if ends else max(layers[-1])
    for number in range(len(layers) - 1, -1, -1):
        sequences[number] = operations[position].sequence
        position = layers[number][position]
    return sequences
