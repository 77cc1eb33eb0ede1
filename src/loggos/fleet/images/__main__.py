"""`python -m loggos.fleet.images ARCHIVE BUNDLE`: unpacks an image, unless the bundle exists."""

from __future__ import annotations

import sys
from pathlib import Path

from loggos.fleet.images.archive import ImageError
from loggos.fleet.images.bundle import ensure_bundle


def main() -> None:
    """Unpack the image, or exit with 1 and the reason as the last line of the standard error."""
    archive, bundle = map(Path, sys.argv[1:])
    try:
        ensure_bundle(archive, bundle)
    except (ImageError, OSError) as error:
        sys.exit(f"cannot unpack the image: {error}")


if __name__ == "__main__":
    main()
