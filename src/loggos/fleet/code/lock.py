"""Locks a folder's requirements by hash, and downloads the wheels of a lock.

The lock is kept in the folder as loggos.lock, and is used until the requirements change. A release on the index therefore changes
no revision by itself.
"""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME, digest_of
from loggos.fleet.code.installer import find_uv, index_settings, pip_command
from loggos.fleet.code.requirements import Requirements, is_loggos, logical_lines
from loggos.lib.tabular.text import read_small_text

TOOL_TIMEOUT_S: Final = 1_800  # enough to download the largest wheels
ERROR_LINES_MAX: Final = 12  # of a tool's output, in the error about its failure
_HEADER: Final = "# Written by Loggos. Commit this file, and delete it to get newer versions. Inputs: "


class Target(NamedTuple):
    """The Python version and the platform for which requirements are locked."""

    python: str  # such as "3.11"
    machine: str  # such as "x86_64"
    glibc: str  # such as "2.36", or "" on another system

    @classmethod
    def local(cls) -> Target:
        """Return the target of this process."""
        library, version = platform.libc_ver()
        return cls(
            f"{sys.version_info.major}.{sys.version_info.minor}", platform.machine(), version if library == "glibc" else ""
        )

    def pip_options(self) -> list[str]:
        """Return the options that make pip choose wheels for this target."""
        if self == Target.local():
            return []
        newest = int(self.glibc.split(".")[1]) if self.glibc else 0
        tags = [*(f"manylinux_2_{minor}" for minor in range(newest, 16, -1)), "manylinux2014", "linux"] if newest else []
        return ["--only-binary=:all:", f"--python-version={self.python}", *(f"--platform={tag}_{self.machine}" for tag in tags)]


@dataclass(frozen=True, slots=True)
class Locker:
    """Locks requirements for `target` with uv, or else with pip. `environment` has the variables that configure these."""

    target: Target
    environment: Mapping[str, str]
    report: Callable[[str], None]

    def lock(self, requirements: Requirements, *, is_saved: bool = True) -> str:
        """Return the text of a requirements file that pins every package by hash. Raises InputError."""
        folder = requirements.source.parent
        uv_lock = folder / "uv.lock"
        has_uv_lock = requirements.source.name == "pyproject.toml" and uv_lock.is_file()
        inputs = [requirements.packages, requirements.options, requirements.constraints, self.target.python]
        inputs.append(read_small_text(uv_lock) if has_uv_lock else "")
        inputs.append([_file_digest(path) for line in requirements.packages for path in _local_files(folder, line)])
        header = _HEADER + hashlib.sha256(json.dumps(inputs).encode()).hexdigest()[:16]
        saved = folder / LOCK_NAME
        if saved.is_file() and (text := read_small_text(saved)).startswith(header):
            return "".join(f"{line}\n" for line in logical_lines(text))
        uv = find_uv(self.environment)
        if requirements.redirected and not (uv and has_uv_lock):  # The index may have a stranger's package of that name.
            name = requirements.redirected[0]
            raise InputError(f"{requirements.source}: only uv knows the source of {name!r}: install uv, and run `uv lock`")
        self.report(f"Locking {uv_lock.name if uv and has_uv_lock else requirements.source.name} with {'uv' if uv else 'pip'}")
        with tempfile.TemporaryDirectory(prefix="loggos-lock-") as scratch:
            if uv is None:
                pins = self._pin_with_pip(requirements, Path(scratch))
            elif has_uv_lock:
                pins = self._pin_from_uv_lock(uv, requirements, Path(scratch))
            else:
                pins = self._pin_with_uv(uv, requirements, Path(scratch))
        pins = [_checked_pin(pin, requirements) for pin in pins if not is_loggos(pin)]
        text = "".join(f"{line}\n" for line in (*requirements.options, *pins))
        if is_saved:
            with suppress(OSError):  # A folder that is read-only is locked again each time.
                saved.write_text(f"{header}\n{text}".replace(" --hash=", " \\\n    --hash="), encoding="utf-8")
        return text

    def vendor(self, requirements: Requirements, lock: str, wheels: Path) -> str:
        """Download the wheels of a lock into the empty folder `wheels`, and return a lock that installs just these."""
        self.report(f"Downloading wheels for Python {self.target.python} on {self.target.machine}")
        with tempfile.TemporaryDirectory(prefix="loggos-lock-") as scratch:
            options = ["--no-deps", "--require-hashes", "--only-binary=:all:", *self.target.pip_options(), "--dest", str(wheels)]
            self._run([*pip_command(), "download", *options, "-r", _write(Path(scratch, "lock.txt"), [lock])], requirements)
        lines = ["--no-index", f"--find-links {WHEELS_NAME}"]
        for wheel in sorted(wheels.iterdir()):
            if wheel.suffix != ".whl":
                raise InputError(f"{requirements.source}: {wheel.name} is not a wheel, so it cannot be vendored: build its wheel")
            name, version, *_ = wheel.name.split("-")
            lines.append(f"{name}=={version} --hash=sha256:{_file_digest(wheel)}")
        return "".join(f"{line}\n" for line in lines)

    def _pin_from_uv_lock(self, uv: str, requirements: Requirements, scratch: Path) -> list[str]:
        command = [uv, "export", "--locked", "--no-dev", "--no-emit-project", "--prune=loggos", "--python", sys.executable]
        pins = logical_lines(self._run(command, requirements))
        if all("--hash=" in pin for pin in pins) or not all(re.match(r"[\w.-]+==", pin) for pin in pins):
            return pins
        # uv.lock has no hashes for the wheels of a local folder, so the same versions are resolved again.
        versions = tuple(pin.partition(" --hash=")[0] for pin in pins)
        return self._pin_with_uv(uv, Requirements(requirements.source, versions), scratch)

    def _pin_with_uv(self, uv: str, requirements: Requirements, scratch: Path) -> list[str]:
        command = [uv, "pip", "compile", "--universal", "--generate-hashes", "--no-header", "--no-annotate"]
        command += ["--python", sys.executable, "--python-version", self.target.python]
        command += ["--overrides", _write(scratch / "overrides.txt", ["loggos; sys_platform == 'never'"])]
        command += ["-c", _write(scratch / "constraints.txt", requirements.constraints)]
        # From standard input, uv takes paths as relative to the working directory.
        return logical_lines(self._run([*command, "-"], requirements, "\n".join([*requirements.options, *requirements.packages])))

    def _pin_with_pip(self, requirements: Requirements, scratch: Path) -> list[str]:
        report = scratch / "report.json"
        command = [*pip_command(), "install", "--dry-run", "--ignore-installed", "--report", str(report)]
        command += ["--target", str(scratch / "unused"), *self.target.pip_options()]
        command += ["-c", _write(scratch / "constraints.txt", requirements.constraints)]
        command += ["-r", _write(scratch / "requirements.txt", [*requirements.options, *requirements.packages])]
        self._run(command, requirements)
        return sorted(_pin_from_report(item) for item in json.loads(report.read_bytes())["install"])

    def _run(self, command: Sequence[str], requirements: Requirements, stdin: str = "") -> str:
        try:
            done = subprocess.run(
                command,
                cwd=requirements.source.parent,
                env={**self.environment, **index_settings(self.environment), "NO_COLOR": "1"},
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=TOOL_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise InputError(f"{requirements.source}: the requirements cannot be resolved: {error}") from None
        if done.returncode != 0:
            output = " ".join(line.strip() for line in done.stderr.strip().splitlines()[-ERROR_LINES_MAX:])
            raise InputError(f"{requirements.source}: the requirements cannot be resolved: {output}")
        return done.stdout


def _write(path: Path, lines: Sequence[str]) -> str:
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return str(path)


def _file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return digest_of(file)


def _local_files(folder: Path, line: str) -> list[Path]:
    """Return the wheels or source archives that a requirement names by their path."""
    return [folder / word for word in line.split() if word.endswith((".whl", ".tar.gz")) and os.path.isfile(folder / word)]


def _pin_from_report(item: dict[str, Any]) -> str:
    """Convert an entry of pip's installation report to a line of a lock."""
    name = item["metadata"]["name"]
    url = item["download_info"]["url"]
    sha256 = item["download_info"].get("archive_info", {}).get("hashes", {}).get("sha256")
    pin = f"{name} @ {url}" if item.get("is_direct") else f"{name}=={item['metadata']['version']}"
    return f"{pin} --hash=sha256:{sha256}" if sha256 else pin


def _checked_pin(pin: str, requirements: Requirements) -> str:
    """Return a line of a lock with any path relative to the folder. Raises InputError if a node could not install it."""
    folder = requirements.source.parent.resolve()
    if "--hash=" not in pin:
        raise InputError(
            f"{requirements.source}: {pin!r} cannot be locked by hash: build its wheel into the folder, and require that"
        )
    local = re.fullmatch(r"(?:\S+ @ )?(file:\S+|[./]\S+)( .*)", pin)
    if local is None:
        return pin
    path = (folder / (unquote(urlsplit(local[1]).path) if local[1].startswith("file:") else local[1])).resolve()
    if not path.is_relative_to(folder):
        raise InputError(f"{requirements.source}: {path} is outside the uploaded folder: copy it in, and require the copy")
    return f"./{path.relative_to(folder)}{local[2]}"
