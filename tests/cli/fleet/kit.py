"""Runs the fleet's commands in this process, which takes a tenth of the time of a real one."""

from __future__ import annotations

import json
import textwrap
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from loggos.base.errors import LoggosError
from loggos.cli.exit_codes import situation_of, warn
from loggos.cli.main import build_app
from tests.fleet.running import RunningFleet

DEFAULTS = '[defaults]\ncode = false\ncpu = 0.01\nmemory = "64MiB"\ndrain_timeout = "100ms"\n'


class Result(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def text(self) -> str:
        """Both streams, without their line breaks."""
        return " ".join(f"{self.out} {self.err}".split())

    @property
    def json(self) -> Any:
        return json.loads(self.out.splitlines()[-1])


class Commands:
    """`loggos(*words, code=0)` runs a command against `cluster`, and checks its exit code unless `code` is None."""

    def __init__(self, fleet: RunningFleet, capture: pytest.CaptureFixture[str], folder: Path) -> None:
        self.cluster = fleet.hosts
        self.file = folder / "fleet.toml"
        self._capture = capture

    def __call__(self, *words: str, code: int | None = 0) -> Result:
        at = words.index("--") if "--" in words else len(words)
        words = (*words[:at], "--cluster", self.cluster, *words[at:])
        app = build_app((), words)
        self._capture.readouterr()
        try:
            app(words, prog_name="loggos")
        except SystemExit as end:
            exit_code = int(end.code or 0)
        except LoggosError as error:
            warn(str(error))
            exit_code = situation_of(error).exit_code
        result = Result(exit_code, *self._capture.readouterr())
        assert code in (None, exit_code), result
        return result

    def apply(self, toml: str, *words: str, code: int | None = 0) -> Result:
        """Apply a file with this text. Its line numbers start at 1, and DEFAULTS are appended."""
        self.file.write_text(f"{textwrap.dedent(toml).strip()}\n{DEFAULTS}")
        return self("fleet", "apply", str(self.file), *words, code=code)
