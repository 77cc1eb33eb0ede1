"""Another process on the clusters' disk: it writes and syncs without a pause, as databases, builds and backups do.

`python -m loggos.bench.busy_disk FILE` does so until stdin reaches its end, then prints how often it synced and what the
slowest took. It needs BLOCK_BYTES * BLOCKS of room.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from loggos.host.processes import child_environment

BLOCK_BYTES: Final = 16 << 20
BLOCKS: Final = 8


@contextmanager
def busy_disk(directory: Path) -> Iterator[dict[str, float]]:
    """One at work in this directory until the end of the block; gives, after that, what it says of itself."""
    file = directory / "neighbour"
    command = [sys.executable, "-m", "loggos.bench.busy_disk", str(file)]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=child_environment())
    result: dict[str, float] = {}
    try:
        yield result
    finally:
        out, _ = process.communicate()
        result |= json.loads(out or b"{}")
        file.unlink(missing_ok=True)


def write_and_sync(path: str) -> dict[str, float]:
    """Until stdin has ended, and once at least."""
    block, syncs, slowest_s = os.urandom(BLOCK_BYTES), 0, 0.0
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        while not syncs or not select.select([sys.stdin], [], [], 0)[0]:
            began = time.perf_counter()
            os.pwrite(descriptor, block, syncs % BLOCKS * BLOCK_BYTES)
            os.fsync(descriptor)
            slowest_s = max(slowest_s, time.perf_counter() - began)
            syncs += 1
    finally:
        os.close(descriptor)
    return {"syncs": syncs, "slowest_s": slowest_s}


if __name__ == "__main__":
    print(json.dumps(write_and_sync(sys.argv[1])))
