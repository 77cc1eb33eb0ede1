"""The built-in sort of lines or fixed-size records by their bytes.

As in TeraSort, sampling assigns a key range to each reducer, so the concatenated part files are totally ordered.
"""

from __future__ import annotations

from itertools import pairwise

from msgspec.structs import replace

from loggos.jobs.attempt import Attempt, Step
from loggos.jobs.frames import Run
from loggos.jobs.inputs.formats import InputReader
from loggos.jobs.limits import HEAD_BYTES, SORT_SAMPLES
from loggos.jobs.records import Split
from loggos.jobs.steps.line_shuffle import RecordOrder, concatenate_blocks


class SortStep(Step):
    """The map and reduce tasks of the built-in job `sort`, which sorts lines or fixed-size records like TeraSort."""

    name = "sort"
    format = "bytes"

    def bounds(self, reader: InputReader, splits: tuple[Split, ...], reducers: int) -> tuple[bytes, ...]:
        """Sample the input splits, and return the boundary keys that divide the records evenly among the reducers."""
        ranges = [input_range for split in splits for input_range in split]
        order = RecordOrder(reader.record_bytes)
        sample = list[bytes]()
        for input_range in ranges[:: len(ranges) // SORT_SAMPLES + 1] if reducers > 1 else ():
            is_cut = input_range.end - input_range.start < input_range.size
            head = replace(input_range, end=min(input_range.end, input_range.start + HEAD_BYTES)) if is_cut else input_range
            sample += [record[:256] for record in order.records(next(reader.blocks(head), b""))[:1_000]]
        sample.sort()
        return tuple([sample[number * len(sample) // reducers] for number in range(1, reducers) if sample])

    def map(self, attempt: Attempt) -> None:
        """Run one map task: sort its input in memory, and cut the result into one key range per reducer."""
        order = RecordOrder(attempt.reader.record_bytes)
        blocks = (block for input_range in attempt.ranges() for block in attempt.reader.blocks(input_range))
        for data in map(order.sorted, concatenate_blocks(blocks, attempt.settings.spill_bytes // 8)):
            cuts = [0, *[order.upper_bound(data, bound) for bound in attempt.task.plan.bounds], len(data)]
            for partition, (start, end) in enumerate(pairwise(cuts)):
                attempt.spill(partition, order.frames(data, start, end))

    def reduce(self, attempt: Attempt, runs: list[Run]) -> None:
        """Run one reduce task: merge the sorted map outputs `runs` into the task's output file."""
        for data in RecordOrder(attempt.reader.record_bytes).merged(runs, attempt, attempt.settings.spill_bytes // 8):
            attempt.writer().write(data)
            attempt.count("loggos:output bytes", len(data))
            attempt.heartbeat(None)
