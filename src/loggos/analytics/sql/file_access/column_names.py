"""The rules for matching the columns of several files by name, although SQL ignores the case of names.

An SQL query can read many files as one table. This module stops the query if names that differ only in case make it ambiguous
which columns belong together.
"""

from __future__ import annotations

import string
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from loggos.client.errors import SqlError

FILE: Final = "loggos_file"  # the column with each row's path
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def fold_case(name: str) -> str:
    """Return the form in which DuckDB compares names. It ignores the case of ASCII letters only."""
    return name.translate(_ASCII_LOWER)


def check_spellings(names_by_file: Mapping[str, Iterable[str]]) -> None:
    """Raise SqlError if a file has names such as `id` and `ID`, and another has them in another order, or only one of them.

    DuckDB distinguishes such columns only by their order, so the values of `id` in one file would end up in `ID`.
    """
    # For each lower-case name: every sequence of spellings that occurs, with the first file that has that sequence.
    variants = defaultdict[str, dict[tuple[str, ...], str]](dict)
    for file, names in names_by_file.items():
        spellings = defaultdict[str, list[str]](list)
        for name in names:
            spellings[name.lower()].append(name)
        for lowered, sequence in spellings.items():
            variants[lowered].setdefault(tuple(sequence), file)
    for file_of in variants.values():
        # Different spellings are harmless while each file has only one. So the file with the most spellings decides.
        most_varied, *others = sorted(file_of, key=lambda sequence: -len(set(sequence)))
        if others and len(set(most_varied)) > 1:
            other = others[0]
            problem = f"{file_of[most_varied]} has {' and '.join(most_varied)}, but {file_of[other]} has {' and '.join(other)}"
            advice = "read the files separately, rename the columns, and use UNION ALL BY NAME"
            raise SqlError(f"{problem}, and SQL ignores the case of names: {advice}")
