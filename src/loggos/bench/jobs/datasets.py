"""Generates the input data of the jobs benchmark, and summarises job outputs so that they can be compared."""

from __future__ import annotations

import itertools
import random
import sysconfig
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from crc32c import crc32c

_PRINTABLE: Final = bytes([byte if 32 <= byte < 127 or byte == 10 else 32 for byte in range(256)])
_KEYS: Final = bytes([32 + byte * 95 // 256 for byte in range(256)])


def _sources() -> Iterator[bytes]:
    library = Path(sysconfig.get_path("stdlib"))
    yield from (path.read_bytes() for path in sorted(library.rglob("*.py")) if "site-packages" not in path.parts)
    for path in filter(Path.exists, sorted(Path("/usr/lib/jvm").glob("*/lib/src.zip"))):
        with zipfile.ZipFile(path) as archive:
            yield from (archive.read(name) for name in archive.namelist() if name.endswith(".java"))


def write_text_corpus(path: Path, size: int) -> Path:
    """Write `size` bytes of source code: Python's standard library and a JDK's if one is installed, repeated as needed."""
    with path.open("wb") as file:
        for source in itertools.cycle(_sources()):
            if not (size := size - file.write(source.translate(_PRINTABLE)[:size])):
                break
    return path


def write_sort_records(path: Path, size: int) -> Path:
    """Write `size` bytes of 100-byte lines with random 10-byte keys, as in the sort benchmark."""
    rng = random.Random(1)
    with path.open("wb") as file:
        file.writelines(b"%b  %032X  %b\n" % (rng.randbytes(10).translate(_KEYS), at, b"." * 53) for at in range(size // 100))
    return path


def count_words(directory: Path) -> tuple[int, int]:
    """Return the number of distinct words and the total count in a word count's output."""
    counts = [int(line.rpartition(b"\t")[2]) for part in directory.glob("part-*") for line in part.read_bytes().splitlines()]
    return len(counts), sum(counts)


def checksum_parts(directory: Path) -> tuple[int, int]:
    """Return the total size and the checksum of the output files, in order."""
    size = crc = 0
    for part in sorted(directory.glob("part-*")):
        with part.open("rb") as file:
            while block := file.read(1 << 20):
                size = size + len(block)
                crc = crc32c(block, crc)
    return size, crc
