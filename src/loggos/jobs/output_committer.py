"""From committed files to the job's output. Each step may be done again by the next coordinator.

Where a folder can be renamed, the output is put together inside the job's folder, _SUCCESS included, and appears by one rename; a
kill removes that folder. Elsewhere file after file is moved, no file of another's is replaced, and _SUCCESS comes last.
"""

from __future__ import annotations

import posixpath
from typing import Final

from loggos.jobs.directories import FsDirectory
from loggos.jobs.records import JobError, OutputFile

SUCCESS: Final = "_SUCCESS"
OUT: Final = "out"


def check_output_absent(output: FsDirectory) -> None:
    if output.exists():
        raise JobError(f"the output {output.url} exists, and a job replaces nothing: remove it, or name another")


class OutputCommitter:
    def __init__(self, work: FsDirectory, output: FsDirectory, made: list[OutputFile]) -> None:
        self._work, self._output, self._made = work, output, made

    def prepare(self) -> None:
        """What nobody sees."""
        check_output_absent(self._output)
        if self._output.renames_atomically:
            self._move_all(self._work, f"{OUT}/")

    def publish(self) -> None:
        if not self._output.renames_atomically:
            self._move_all(self._output, "")
        elif self._work.exists(f"{OUT}/{SUCCESS}"):
            check_output_absent(self._output)
            self._work.move(OUT, self._output, "")
        elif not self._output.exists(SUCCESS):
            raise JobError(f"what was ready in {self._work.url} is gone: run the job anew")

    def _move_all(self, to: FsDirectory, prefix: str) -> None:
        for folder in sorted({posixpath.dirname(prefix + name) for name in (SUCCESS, *[made.name for made in self._made])}):
            to.make(folder)
        for made in self._made:
            if not to.exists(name := prefix + made.name):
                self._work.move(made.file, to, name)
                is_right = to.fs.size(to.path_of(name)) == made.size
            else:
                is_right = to.checksum(name) == (made.size, made.crc)
            if not is_right:
                raise JobError(f"{to.path_of(name)} is not what this job wrote: remove it")
        with to.open_for_write(prefix + SUCCESS):
            pass
