"""What topics, Iceberg tables and JSON files have in common: plain columns, and a JSON document with each row's fields."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import duckdb

from loggos.analytics.sql.language.statements import TableName, quote_name
from loggos.analytics.sql.records.scans import Batches, Scans
from loggos.analytics.sql.sources import Sources

if TYPE_CHECKING:
    import pyarrow as pa

    from loggos.analytics.decoding.columns import Column
    from loggos.analytics.decoding.formats import Hints
    from loggos.analytics.decoding.shapes import Shape
    from loggos.analytics.decoding.types import Type
    from loggos.analytics.decoding.values import Records

# The first step of a read ends at either limit, after a fraction of a second. It is all that DESCRIBE and most previews read.
STEP_RECORDS: Final = 20_000
STEP_BYTES: Final = 16 << 20
KEY_FUNCTIONS: Final = ("json_keys", "json_exists", "json_each", "json_tree", "to_json")  # They tell absent from null.
WARN: Final = "loggos_warn"  # an SQL function that takes a warning and any value of the row, and returns true

# Columns of batches that no query sees.
PARTITION: Final = "loggos partition"
OFFSET: Final = "loggos offset"
DOCUMENT: Final = "loggos document"
UNREADABLE: Final = "loggos unreadable"  # why a row has no document
MISFIT_OF: Final = "loggos misfit of "  # followed by the name of a plain column: why the sink left its cell empty


class Context(NamedTuple):
    """One statement's surroundings. `words` include those of the views and macros that it may use."""

    database: Any
    sources: Sources
    words: Collection[str]
    since_ms: int | None
    warn: Callable[[str], None]
    cancelled: threading.Event
    scans: Scans
    resources: ExitStack  # closed after the statement and its scans


class Origin(ABC):
    """The rows of `table`, as they were at the start of a statement."""

    def __init__(self, context: Context, table: TableName) -> None:
        self.context = context
        self.table = table
        self.plain: dict[str, pa.DataType] = {}  # columns that need no conversion
        self.declared: dict[str, Column] = {}  # fields that are known without reading; a `json` one still needs a type
        self.order: list[str] = []  # the names of both; plain ones that it lacks follow the fields
        self.emptied: set[str] = set()  # the columns that are NULL in an unreadable record, apart from inferred fields
        self.reserved: Collection[str] = ()  # names that no field gets
        self.originals: Collection[str] = ()  # A statement that uses one of these columns sees unreadable records for itself.
        self.hints: Hints = {}  # of the documents read so far
        self.former_hints: Hints = {}  # of those of `former_shape`
        self.has_other_fields = False
        self.has_record_times = False  # by which `since` narrows it
        self.needs_spool = False  # Otherwise reading again is cheap, and gives the same batches.
        self.allows_misfits = False
        self.passes_json = False  # Then a mixed field that is only selected by name is JSON as it is for `*`.

    @abstractmethod
    def read(self, columns: Collection[str]) -> Batches:
        """Yield batches with these plain columns or DOCUMENT, and the other hidden ones. `columns` may shrink meanwhile."""

    @abstractmethod
    def remedy(self, path: tuple[str, ...]) -> str:
        """Return how to get at a misfit at `path`, or at an unreadable record if that is empty."""

    def check_cancelled(self) -> None:
        """Raise DuckDB's exception if the statement was interrupted."""
        if self.context.cancelled.is_set():
            raise duckdb.InterruptException

    def expression(self, name: str) -> str:
        """Return the SQL for a plain column."""
        return quote_name(name)

    def observe(self, records: Records, shape: Shape) -> None:  # noqa: B027
        """See a batch that is read for its types, and the shape of the fields that matter in it."""

    def refine(self, path: tuple[str, ...], target: Type, cells: pa.Array) -> pa.Array:
        """Return a field's cells in their final type, which depends only on `target` and on what `observe` has seen."""
        return cells

    def direct_query(self, source: str) -> str | None:
        """Return a query with which DuckDB reads the plain columns by itself, if it can. It may register `source`."""
        return None

    def former_shape(self) -> Shape:
        """Return the shape of some records that are no rows. It only supplies columns, which are NULL in every row."""
        return Shape()


def sparse_texts(array: pa.Array) -> dict[int, str]:
    """Return the texts of an array by their rows, without the nulls."""
    if array.null_count == len(array):
        return {}
    return {row: text for row, text in enumerate(array.to_pylist()) if text is not None}


def unused_name(name: str, taken: Collection[str], prefix: str = "value_") -> str:
    """Return `name` with as many prefixes as it needs to differ from the `taken` ones, whatever their case."""
    lowered = {"", *map(str.lower, taken)}
    while name.lower() in lowered:
        name = prefix + name
    return name
