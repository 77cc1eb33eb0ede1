"""A FileIO for pyiceberg, which does not use fsspec's registry. Name it in a catalog's `py-io-impl` property."""

from __future__ import annotations

from typing import Any

from loggos.base.extras import importing_extra
from loggos.client.files.filesystem import LoggosFileSystem

with importing_extra(__name__, "sql"):
    from pyiceberg.io.fsspec import FsspecFileIO, FsspecInputFile, FsspecOutputFile


def _filesystem(location: str) -> LoggosFileSystem | None:
    return LoggosFileSystem(location.split("/")[2]) if location.startswith("loggos://") else None


class LoggosFileIO(FsspecFileIO):
    """Adds `loggos://` locations to those that pyiceberg's FsspecFileIO supports."""

    def new_input(self, location: str) -> Any:
        """Return an input file for the location."""
        fs = _filesystem(location)
        return FsspecInputFile(location, fs) if fs else super().new_input(location)

    def new_output(self, location: str) -> Any:
        """Return an output file for the location."""
        fs = _filesystem(location)
        return FsspecOutputFile(location, fs) if fs else super().new_output(location)

    def delete(self, location: Any) -> None:
        """Delete the file at the location."""
        url = location if isinstance(location, str) else location.location
        if fs := _filesystem(url):
            fs.rm_file(url)
        else:
            super().delete(location)
