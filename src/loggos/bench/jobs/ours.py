"""Word count as a Loggos job, in the three styles that the job API supports."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

from loggos.jobs.model import job


@job
class records:
    """A MapReduce word count job whose map function is called once per line, and yields (word, 1) pairs."""

    combine = sum

    def map(self, line: str) -> Iterator[tuple[str, int]]:
        for word in line.split():
            yield word, 1


@job
class keys:
    """A MapReduce word count job whose map function returns only the words of a line, which the framework counts."""

    map_keys = staticmethod(str.split)


@job
class batches:
    """A MapReduce word count job whose map function gets a whole block of text, and counts its words with pyarrow."""

    combine = sum

    def map_block(self, block: bytes) -> Any:
        import pyarrow as pa
        import pyarrow.compute as pc

        block = block.strip()
        text = pa.StringArray.from_buffers(1, pa.py_buffer(struct.pack("ii", 0, len(block))), pa.py_buffer(block))  # no copy
        return pa.RecordBatch.from_struct_array(pc.ascii_split_whitespace(text).values.value_counts()) if block else None
