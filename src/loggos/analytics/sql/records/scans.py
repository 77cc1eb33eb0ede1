"""Lets DuckDB pull record batches from a generator, through Arrow's PyCapsule interface.

DuckDB pulls batches as it needs them, so a LIMIT ends the read. It may scan a table several times in one statement, and from any
of its threads. It has no statistics about such a table, so its plans hold for any rows.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa

type Batches = Generator[pa.RecordBatch]


class Scans:
    """The scans of one statement. `failure` is the exception that ended one, of which DuckDB keeps only the text."""

    def __init__(self) -> None:
        self.failure: BaseException | None = None
        self._running: list[tuple[threading.Lock, Batches]] = []

    def table(self, schema: pa.Schema, read: Callable[[], Batches]) -> object:
        """Return an object to register with DuckDB. Each scan of it calls `read`."""
        return _Table(schema, lambda: self._scan(read()))

    def close(self) -> None:
        """End the unfinished scans. Cancel their reads first, or this waits for their next batches."""
        while self._running:
            lock, batches = self._running.pop()
            with lock:
                batches.close()

    def _scan(self, batches: Batches) -> Iterator[pa.RecordBatch]:
        lock = threading.Lock()
        self._running.append((lock, batches))
        while True:
            try:
                with lock:
                    batch = next(batches, None)
            except BaseException as error:
                self.failure = self.failure or error
                raise
            if batch is None:
                return
            yield batch


class _Table:
    def __init__(self, schema: pa.Schema, scan: Callable[[], Iterator[pa.RecordBatch]]) -> None:
        self._schema = schema
        self._scan = scan

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        import pyarrow as pa  # Every statement has `Scans`, and one without any scan starts sooner without Arrow.

        return pa.RecordBatchReader.from_batches(self._schema, self._scan()).__arrow_c_stream__(requested_schema)
