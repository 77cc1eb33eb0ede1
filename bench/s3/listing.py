"""The cost of one page of a listing as a bucket grows. The namespace is built in this process, without servers."""

from __future__ import annotations

import time
from pathlib import Path
from statistics import median
from typing import Final

from bench.s3.load import BUCKET
from loggos.bench import rounds
from loggos.bench.report import Table
from loggos.bench.workspace import SuiteOptions
from loggos.files.commands import Caller, ChangeOrigin, CreateBucket, CreateOptions
from loggos.files.ids import ROOT
from loggos.files.limits import BLOCK_BYTES_MIN, LISTING_ENTRIES
from loggos.files.namespace.inodes import Directory
from loggos.files.namespace.object_metadata import EMPTY_MD5, ObjectMetadata
from loggos.files.objects.listing import Listing, Query
from loggos.files.state_machine import FilesStateMachine

PAGES: Final = 20  # in each round
_CALLER: Final = Caller("bench", is_super=True)


def _key(number: int) -> str:
    return f"part-{number:07}.parquet"


def _bucket_of(count: int) -> FilesStateMachine:
    machine = FilesStateMachine()
    machine.tree.directories.put(Directory(ROOT, ROOT, _CALLER.user, "", 0o755, 0))
    machine.objects.create_bucket(CreateBucket(_CALLER, f"/{BUCKET}"), ChangeOrigin(1, 1, 0))
    creation = CreateOptions(0o644, 3, BLOCK_BYTES_MIN)
    metadata = ObjectMetadata(EMPTY_MD5)
    for number in range(count):
        machine.objects.publish(_CALLER, machine.tree.resolve([BUCKET, _key(number)]), creation, b"", metadata, 0)
    return machine


def _page_ms(machine: FilesStateMachine, count: int) -> float:
    """Return the mean CPU time of full pages from all over the bucket."""
    began_s = time.process_time()
    for number in range(PAGES):
        after = _key((count - LISTING_ENTRIES) * number // PAGES) if number else ""
        listing = Listing(machine, _CALLER, None, Query(BUCKET, after=after))
        while (page := listing.advance()) is None:
            pass
        assert len(page.objects) == LISTING_ENTRIES
    return (time.process_time() - began_s) * 1e3 / PAGES


def measure(home: Path, options: SuiteOptions) -> Table:
    """Compare two buckets, of which one has ten times the keys. All keys are in one directory."""
    fewer = max(int(100_000 * options.share), 2 * LISTING_ENTRIES)
    machines = {count: _bucket_of(count) for count in (fewer, 10 * fewer)}
    took_ms: dict[int, list[float]] = {count: [] for count in machines}
    for count in rounds.in_turns(list(machines), options.repeats):
        took_ms[count].append(_page_ms(machines[count], count))
    rows = [(f"{count:,}", f"{median(own):.2f}", rounds.ratio(own, took_ms[fewer])) for count, own in took_ms.items()]
    return Table(f"A page of {LISTING_ENTRIES:,} keys, without its XML", ("keys in the directory", "CPU ms", "ratio"), [*rows])
