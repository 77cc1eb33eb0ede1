"""Runs uv, and keeps credentials out of its arguments and its errors."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final
from urllib.parse import quote

from packaging.specifiers import SpecifierSet

from loggos.base.errors import InputError
from loggos.fleet.code.installer import OWN_INDEX, PIP_SETTINGS
from loggos.fleet.code.lock import Index, Lock
from loggos.fleet.code.requirements import optional_text

TOOL_TIMEOUT_S: Final = 1_800  # enough to download the largest wheels
ERROR_LINES_MAX: Final = 12  # of a tool's output, in the error about its failure
VARIABLE: Final = re.compile(r"\$\{(\w+)\}")
# What makes the common plugins for versions from git work without a repository.
_VERSION_VARIABLES: Final = (
    "SETUPTOOLS_SCM_PRETEND_VERSION", "PDM_BUILD_SCM_VERSION", "POETRY_DYNAMIC_VERSIONING_BYPASS", "UV_DYNAMIC_VERSIONING_BYPASS",
)  # fmt: skip
_CHATTER: Final = ("Using ", "Resolved ", "warning: Requirements file", "warning: No dependencies found")
# How `uv pip` and `uv build` report a build that has failed.
_FAILURE_FIRST: Final = (
    r"(?s)(?P<failure>Failed to [\w ]*build `[^`]+`).*?\[stderr\]\s*(?P<output>\S.*?)(?:\n\s*(?:hint|help): |\Z)"
)
_OUTPUT_FIRST: Final = r"(?s)\s*(?P<output>\S.*)\n[^\n]*(?P<failure>Failed to build `[^`]+`).*The build backend returned an error"
_NEEDS_OLD_SETUPTOOLS: Final = r"(cannot import name '\w+' from|No module named) '(setuptools|pkg_resources)\b"
_CONFLICTING: Final = ("UV_FROZEN", "UV_LOCKED", "UV_PROJECT", "UV_WORKING_DIR", "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")


class ToolError(InputError):
    """uv or git has failed. The message is the end of its `output`, or the cause of a failed build."""

    def __init__(self, output: str) -> None:
        lines = [line.strip() for line in output.splitlines() if line.strip() and not line.startswith(_CHATTER)]
        super().__init__(_build_failure(output) or " ".join(lines[-ERROR_LINES_MAX:]))
        self.output = output
        self.lacks_history = re.search(r"(?i)_PRETEND_VERSION|version from SCM|dunamai|dynamic.versioning", output) is not None


def _build_failure(output: str) -> str:
    """Return the package that could not be built, with the one line of its build's output that best says why, or ""."""
    found = re.search(_FAILURE_FIRST, output) or re.match(_OUTPUT_FIRST, output)
    if found is None:
        return ""
    lines = [line.strip() for line in found["output"].strip().splitlines()]
    of_compiler = [line for line in lines if re.search(r"\d: (fatal )?error: ", line)]
    of_python = [line for line in reversed(lines) if re.match(r"(?i)[\w.]*(error|exception): ", line)]
    return f"{found['failure']}: {[*of_compiler, *of_python, lines[-1]][0]}"


@dataclass(frozen=True, slots=True)
class Uv:
    """Runs uv in `folder`. No error contains a password from `variables`, or one of the `hidden` values."""

    folder: Path
    variables: Mapping[str, str] = field(repr=False)
    hidden: tuple[str, ...] = field(default=(), repr=False)

    def run(self, arguments: Sequence[str], stdin: str = "") -> str:
        """Run uv, and return its standard output. Raises ToolError."""
        return self.run_tool([find_uv(), *arguments], stdin)

    def run_tool(self, command: Sequence[str], stdin: str = "") -> str:
        """Run any program, and return its standard output. Raises ToolError."""
        variables = {name: value for name, value in self.variables.items() if name not in _CONFLICTING}
        try:
            done = subprocess.run(
                command,
                cwd=self.folder,
                env={**variables, "NO_COLOR": "1", "UV_NO_WRAP": "1", "GIT_TERMINAL_PROMPT": "0"},
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=TOOL_TIMEOUT_S,
                check=False,
            )
        except OSError as error:
            raise ToolError(f"{command[0]} cannot be run: {error.strerror}") from None
        except subprocess.TimeoutExpired:
            raise ToolError(f"{command[0]} took longer than {TOOL_TIMEOUT_S // 60} minutes") from None
        if done.returncode == 0:
            return done.stdout
        output = re.sub(r"(https?://)[^/\s]*@", r"\1", done.stderr.strip())
        passwords = [value for name, value in variables.items() if re.fullmatch("UV_INDEX_.*_PASSWORD", name)]
        for value in sorted(filter(None, (*passwords, *self.hidden)), key=len, reverse=True):
            output = output.replace(value, "****").replace(quote(value, safe=""), "****")
        raise ToolError(output)

    def install(self, lock: Lock, options: Sequence[str]) -> None:
        """Install exactly the pins of a lock. Raises ToolError with the failure at the lock's own indexes.

        A package that these do not deliver is then taken from any of the machine's. Its hash makes that safe.
        """
        settings = optional_text(self.folder / "pyproject.toml") + optional_text(self.folder / "uv.toml")
        # These settings went into the lock. Applied again, they would replace its pins or reject a mirror's files.
        is_resolving = re.search(r"(override|(?<!-)constraint)-dependencies|exclude-newer|required-version", settings)
        project = ["--project", self.folder.anchor] if is_resolving else []
        command = ["pip", "install", "--require-hashes", "--no-deps", *options, *self.index_options(), "-r", "-"]
        for indexes, pins in lock.by_indexes().items():
            text = "\n".join([*lock.options, *(pin.line() for pin in pins)])
            uv = self.with_variables_of(text)
            try:
                uv.with_indexes(indexes)._install([*command, *project], text)
            except ToolError as error:
                if "The build backend returned an error" in error.output and not project:
                    raise
                try:
                    uv.run([*command, "--index-strategy=unsafe-best-match"], text)
                except ToolError:
                    raise error from None

    def _install(self, command: Sequence[str], text: str) -> None:
        """Run an installation. Old source distributions import parts that setuptools has dropped, and no lock pins that."""
        try:
            self.run(command, text)
        except ToolError as error:
            if not re.search(_NEEDS_OLD_SETUPTOOLS, error.output):
                raise
            with tempfile.TemporaryDirectory(prefix="loggos-build-") as scratch:
                Path(scratch, "constraints.txt").write_text("setuptools<70\n", encoding="utf-8")
                try:
                    self.run([*command, "--build-constraints", str(Path(scratch, "constraints.txt"))], text)
                except ToolError:
                    raise error from None

    def find_python(self, request: str) -> str:
        """Return the path of an installed interpreter for a version or a specifier, or ""."""
        versions = SpecifierSet(f"=={request}.*" if request[0].isdigit() else request)
        if ".".join(map(str, sys.version_info[:3])) in versions:
            return sys.executable
        try:
            return self.run(["python", "find", "--no-project", "--no-config", "--system", request]).strip()
        except ToolError:
            return ""

    def is_set(self, name: str) -> bool:
        """Return whether a variable turns a setting on."""
        return self.variables.get(name, "").lower() in ("1", "true", "yes", "on")

    def index_options(self) -> list[str]:
        """Return the options for those of pip's settings for which uv has no variable."""
        return ["--no-index"] if self.is_set("PIP_NO_INDEX") else []

    def with_variables(self, **variables: str) -> Uv:
        """Return a copy with further variables."""
        return replace(self, variables={**self.variables, **variables})

    def with_variables_of(self, text: str) -> Uv:
        """Return a copy that has each ${NAME} in a text, preferably from UV_INDEX_NAME. Raises ToolError if one is not set."""
        values = {}
        for name in sorted(set(VARIABLE.findall(text)) - {"PROJECT_ROOT"}):
            secret = f"UV_INDEX_{name.removeprefix('UV_INDEX_')}"
            if secret not in self.variables and name not in self.variables:
                raise ToolError(f"${{{name}}} is not set: export it for `apply`, and set the secret {secret} for the nodes")
            values[name] = self.variables[secret if secret in self.variables else name]
        return replace(self.with_variables(**values), hidden=(*self.hidden, *values.values()))

    def expand(self, text: str) -> str:
        """Return a text with the value for each ${NAME}."""
        return VARIABLE.sub(lambda found: self.variables.get(found[1], str(self.folder)), text)

    def with_indexes(self, indexes: Sequence[Index]) -> Uv:
        """Return a copy that searches these indexes first. They are variables, because arguments are visible to all users."""
        uv = self.with_variables_of(" ".join(index.url for index in indexes))
        for index in reversed(indexes):
            name, separator = ("UV_FIND_LINKS", ",") if index.is_flat else ("UV_INDEX", " ")
            value = (f"{index.name}=" if index.name and not index.is_flat else "") + uv.expand(index.url)
            uv = uv.with_variables(**{name: separator.join(filter(None, [value, uv.variables.get(name)]))})
        return uv

    def without_history(self) -> Uv:
        """Return a copy with which a project gets the version 0.0.0 in place of one from git."""
        return self.with_variables(**dict.fromkeys(_VERSION_VARIABLES, "0.0.0"))

    def without_indexes(self) -> Uv:
        """Return a copy that knows only the indexes of the project."""
        dropped = {*OWN_INDEX, *PIP_SETTINGS.values()}
        variables = {name: value for name, value in self.variables.items() if name not in dropped}
        return replace(self, variables={**variables, "XDG_CONFIG_HOME": os.devnull})

    def with_setuptools_output(self, scratch: Path, *, builds: bool) -> Uv:
        """Return a copy with which setuptools writes to `scratch`. Files in the project would change the next upload."""
        build = f"[build]\nbuild_base = {scratch / 'build'}\n" if builds else ""
        (scratch / "setuptools.cfg").write_text(f"[egg_info]\negg_base = {scratch}\n{build}", encoding="utf-8")
        return self.with_variables(DIST_EXTRA_CONFIG=str(scratch / "setuptools.cfg"))


def find_uv() -> str:
    """Return the path of the uv that was installed with Loggos, or else of the one on the PATH. Raises InputError."""
    with suppress(ImportError, FileNotFoundError):
        from uv import find_uv_bin

        return find_uv_bin()
    if found := shutil.which("uv"):
        return found
    raise InputError(f"{sys.executable} has no uv: install Loggos with its dependencies")
