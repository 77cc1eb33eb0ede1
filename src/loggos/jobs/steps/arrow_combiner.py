"""Applies a sum, min or max combiner to a mapper's Arrow tables of keys and values, without converting them to Python objects.

This applies only where the result equals Python's: the keys must compare as they do in Python, and sums must not overflow.
Arrow's own `group_by` is not used, because it wraps around at 64 bits and imports pandas, which costs a worker as much time as
combining a million keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from importlib.util import find_spec
from typing import Any, Final

from loggos.jobs.inputs.formats import arrow

# the supported combiners and their numpy ufuncs
FOLDS: Final[dict[Callable[..., Any], str]] = {sum: "add", min: "fmin", max: "fmax"}
_KEYS: Final = ("string", "large_string", "binary", "large_binary", "integer", "date")


def normalize(table: Any) -> Any:
    """Return a mapper's two-column Arrow table in the form that combining needs: plain columns named "key" and "value".

    Dictionary encoding is removed. Rows whose value is null are dropped, as in SQL's sum, min and max.
    """
    pa = arrow()
    columns = [each.cast(each.type.value_type) if pa.types.is_dictionary(each.type) else each for each in table.columns]
    table = pa.Table.from_arrays(columns, ["key", "value"])
    return table.filter(table["value"].is_valid()) if table["value"].null_count else table


def can_be_folded(table: Any) -> bool:
    """Return whether a key-value Arrow table can be combined with numpy: its types are supported, and numpy is installed."""
    types = arrow().types
    keys, values = table.columns
    has_keys = not keys.null_count and any(getattr(types, f"is_{kind}")(keys.type) for kind in _KEYS)
    return has_keys and (types.is_integer(values.type) or types.is_floating(values.type)) and find_spec("numpy") is not None


def _numbers(column: Any) -> Any:
    """Return an Arrow column as a numpy array. Arrow's own `to_numpy` is avoided, because it imports pandas, which is slow."""
    import numpy as np

    return np.from_dlpack(column)


def fold(tables: list[Any], combine: Callable[..., Any], chunk_keys: int) -> Iterator[tuple[list[Any], list[Any]]]:
    """Group the rows of key-value Arrow tables by key, and reduce each key's values with `combine` (sum, min or max).

    Yield (keys, results) lists in key order, with up to `chunk_keys` keys each. The tables must be non-empty and have one schema.
    """
    import numpy as np
    import pyarrow.compute as pc

    keys, values = (column.combine_chunks() for column in arrow().concat_tables(tables).columns)
    encoded = keys.dictionary_encode()
    values = _numbers(values)
    if values.dtype.kind == "f":
        values = values.astype(np.float64)
    else:
        sum_fits_64_bits = max(int(values.max()), -int(values.min())) * len(values) < 1 << 63
        values = values.astype(np.int64 if sum_fits_64_bits else object)
    places = _numbers(encoded.indices)
    results = np.zeros(len(encoded.dictionary), values.dtype)
    if combine is not sum:
        results[places] = values
    getattr(np, FOLDS[combine]).at(results, places, values)
    order = pc.sort_indices(encoded.dictionary)
    for some in (order[at : at + chunk_keys] for at in range(0, len(order), chunk_keys)):
        yield encoded.dictionary.take(some).to_pylist(), results[_numbers(some)].tolist()
