"""Keys in Hadoop Streaming: the key fields of a line, and the -k options of KeyFieldBasedPartitioner and
KeyFieldBasedComparator.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from loggos.jobs.records import JobError

_SPEC: Final = re.compile(r"-k ?([1-9]\d*)(?:\.(\d+))?([nr]*)(?:,([1-9]\d*)(?:\.(\d+))?([nr]*))?|-([nr]+)|(\S+)")
_NUMBER: Final = re.compile(rb"-?\d+(?:\.\d*)?|-?\.\d+")
_BACKWARD: Final = bytes(range(255, -1, -1))


def field_key_function(options: str, separator: bytes) -> Callable[[bytes], list[Any]]:
    """Return a function that extracts the fields that -k `options` select from a key, as a list to sort or partition by.

    Raises JobError for an invalid option.

    The syntax is that of sort(1): -kFIELD[.CHAR][nr][,FIELD[.CHAR][nr]]. -n and -r apply to every -k that has no flags.
    """
    found = list(_SPEC.finditer(options))
    if strange := [match[8] for match in found if match[8]]:
        raise JobError(f"{strange[0]!r} in {options!r} is not a key option: write them as in -k1,1 -k2,2nr")
    common = "".join([match[7] or "" for match in found])
    specs = [
        (int(each[1]), int(each[2] or 1), int(each[4] or 0), int(each[5] or 0), each[3] + (each[6] or "") or common)
        for each in found
        if each[1]
    ]

    def part(fields: list[bytes], first: int, skip: int, last: int, letters: int, flags: str) -> Any:
        taken = fields[first - 1 : last or None]
        if letters and taken:
            taken[-1] = taken[-1][:letters]
        text = separator.join(taken)[max(skip - 1, 0) :]
        if "n" not in flags:
            return text.translate(_BACKWARD) + b"\xff" if "r" in flags else text
        match = _NUMBER.match(text)
        digits = match[0] if match else b"0"
        return (float(digits) if b"." in digits else int(digits)) * (-1 if "r" in flags else 1)

    return lambda key: [part(key.split(separator), *spec) for spec in specs or [(1, 1, 0, 0, common)]]


class KeyFields:
    """Splits the output lines of a Hadoop Streaming command into a key, which is the first `count` fields, and a value."""

    def __init__(self, separator: bytes, count: int) -> None:
        self._separator = separator
        self._count = count
        self._is_plain = (separator, count) == (b"\t", 1)

    def with_tab(self, block: bytes) -> bytes:
        """Rewrite each line in `block` as key, tab, value. The tab is added even if the line has no value."""
        lines = block.split(b"\n")[:-1]
        count = self._count
        join = self._separator.join
        if self._is_plain:
            return b"\n".join([*[line if b"\t" in line else line + b"\t" for line in lines], b""])
        split = [line.split(self._separator, count) for line in lines]
        return b"".join([b"%b\t%b\n" % (join(fields[:count]), join(fields[count:])) for fields in split])

    def key(self, line: bytes) -> bytes:
        """Return the key of a line that has the form key, tab, value, as `with_tab` writes it."""
        if self._is_plain or self._separator != b"\t":
            return line.partition(b"\t")[0]
        return b"\t".join(line.split(b"\t", self._count)[:-1])
