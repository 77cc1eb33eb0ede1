"""From committed files to the job's output. Each step may be done again by the next coordinator.

Where a folder can be renamed, the output is put together inside the job's folder, _SUCCESS included, and appears by one rename; a
kill removes that folder. Elsewhere file after file is moved, no file of another's is replaced, and _SUCCESS comes last.
"""

from __future__ import annotations

import posixpath
from typing import Final

from loggos.jobs.places import Folder
from loggos.jobs.records import JobError, Made

SUCCESS: Final = "_SUCCESS"
OUT: Final = "out"


def refuse_existing(output: Folder) -> None:
    if output.has():
        raise JobError(f"the output {output.url} exists, and a job replaces nothing: remove it, or name another")


class Publisher:
    def __init__(self, work: Folder, output: Folder, made: list[Made]) -> None:
        self._work, self._output, self._made = work, output, made

    def prepare(self) -> None:
        """What nobody sees."""
        refuse_existing(self._output)
        if self._output.renames_atomically:
            self._move_all(self._work, f"{OUT}/")

    def publish(self) -> None:
        if not self._output.renames_atomically:
            self._move_all(self._output, "")
        elif self._work.has(f"{OUT}/{SUCCESS}"):
            refuse_existing(self._output)
            self._work.move(OUT, self._output, "")
        elif not self._output.has(SUCCESS):
            raise JobError(f"what was ready in {self._work.url} is gone: run the job anew")

    def _move_all(self, to: Folder, prefix: str) -> None:
        for folder in sorted({posixpath.dirname(prefix + name) for name in (SUCCESS, *[made.name for made in self._made])}):
            to.make(folder)
        for made in self._made:
            if not to.has(name := prefix + made.name):
                self._work.move(made.file, to, name)
                is_right = to.fs.size(to.at(name)) == made.size
            else:
                is_right = to.checksum(name) == (made.size, made.crc)
            if not is_right:
                raise JobError(f"{to.at(name)} is not what this job wrote: remove it")
        with to.writing(prefix + SUCCESS):
            pass
