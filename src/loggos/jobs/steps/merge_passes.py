"""A multi-pass merge of a reducer's sorted map outputs (runs), so that its memory does not grow with their number.

A merge holds one chunk of each run in memory. If those chunks exceed the job's `spill_bytes`, neighbouring runs are first merged
into longer ones in a temporary file. The order of the runs is kept, and with it the order of a key's values.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterable
from itertools import chain
from typing import IO, Final

from loggos.jobs import frames
from loggos.jobs.attempt import Attempt
from loggos.jobs.frames import Run
from loggos.jobs.limits import BLOCK_BYTES

_FAN_IN_MIN: Final = 8  # runs that are merged at once, however small the spill limit is

Merge = Callable[[list[Run]], Iterable[bytes]]


def reduce_run_count(runs: list[Run], attempt: Attempt, merge: Merge, memory_of: Callable[[bytes], int]) -> list[Run]:
    """Merge groups of sorted map outputs (`runs`) on disk until few enough remain for a final merge, and return those.

    They are few enough when one chunk of each fits in the job's `spill_bytes`. `merge(group)` yields the chunks of a merged
    group, and `memory_of(chunk)` estimates the bytes of memory that a chunk takes during a merge.
    """
    limit = max(attempt.settings.spill_bytes, _FAN_IN_MIN * BLOCK_BYTES)
    file: IO[bytes] | None = None  # one for the whole pass: a file per run could exceed the limit on descriptors
    longer: list[Run] = []
    group: list[Run] = []
    size = 0
    for run in runs:
        if size > limit and len(group) >= _FAN_IN_MIN:
            file = file or attempt.close_at_end(tempfile.TemporaryFile())  # noqa: SIM115 -- closed with the attempt
            longer.append(_append_run(merge(group), file, attempt))
            group = []
            size = 0
        if (first := next(run, None)) is not None:
            size += memory_of(first)
            group.append(chain(iter([first]), run))
    return reduce_run_count([*longer, *group], attempt, merge, memory_of) if longer else group


def _append_run(payloads: Iterable[bytes], file: IO[bytes], attempt: Attempt) -> Run:
    first = file.tell()
    for payload in payloads:
        file.write(frames.header(payload) + payload)
        attempt.heartbeat(None)
    file.flush()
    return frames.read_payloads(
        lambda start, end: os.pread(file.fileno(), end - start, start), first, file.tell(), "a temporary file"
    )
