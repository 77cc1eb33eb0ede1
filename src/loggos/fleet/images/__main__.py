"""`python -m loggos.fleet.images ARCHIVE BUNDLE`: unpacks an image, unless the bundle exists."""

from __future__ import annotations

import resource
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.fleet.images.archive import ImageError
from loggos.fleet.images.bundle import ensure_bundle

MEMORY_BYTES_MAX: Final = 1 << 30  # `prepare` is outside its task's limits, and tarfile reads a header of any size (F10)


def main() -> None:
    """Unpack the image, or exit with 1 and the reason as the last line of the standard error."""
    archive, bundle = map(Path, sys.argv[1:])
    with suppress(ValueError, OSError):  # a lower limit is already in force
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    try:
        ensure_bundle(archive, bundle)
    except (ImageError, OSError) as error:
        sys.exit(f"cannot unpack the image: {error}")
    except MemoryError:
        sys.exit(f"cannot unpack the image: its headers need more than {MEMORY_BYTES_MAX >> 20:,} MiB of memory")


if __name__ == "__main__":
    main()
