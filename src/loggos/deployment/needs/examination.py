"""Answers whether this node's machine has what workloads need (fleet/agent/needs.py), by asking the real programs.

This runs as the node's user, who can read the cluster's keys. So it starts no program and loads no library merely because a
workload has named it, and none that a task may have written.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from glob import glob
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.errors import InputError, LoggosError
from loggos.base.system_packages import install_advice
from loggos.databases.kinds import environment_part, needs_part
from loggos.fleet.agent.needs import Containers, Database, DatabaseTools, Examination, Lack, Need, Program, Python
from loggos.fleet.fleet_file.values import SHELL
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.runner.client import RunnerClient
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.missing_programs import program_advice

if TYPE_CHECKING:
    from loggos.fleet.code.tool import Uv

# How long a node may examine each kind of need. A client waits for 30 s.
_LIMITS_S: Final = {Program: 2.0, Containers: 2.0, Database: 15.0, DatabaseTools: 20.0, Python: 20.0}
THREADS_MAX: Final = 4
_UV_VARIABLES: Final = {"UV_NO_CACHE": "1", "UV_HTTP_RETRIES": "1", "UV_HTTP_TIMEOUT": "8"}  # so that it fails within the limit
_CAUSE_CHARS: Final = 300
_OF_BASH: Final = ("source", "pushd", "declare", "shopt", "let")  # No package provides these as programs.


def limit_s(needs: Sequence[Need]) -> float:
    """Return the time within which a node replies about these needs."""
    return max(_LIMITS_S[type(need)] for need in needs)


class Machine:
    """`directory` is the runner's, `path` the tasks' PATH, and `variables` are the node's. Downloads go to `scratch`."""

    def __init__(self, directory: str, path: str, scratch: Path, variables: Mapping[str, str] = os.environ) -> None:
        self._directory = directory
        self._cache = Layout(Path(directory)).cache
        self._path = path
        self._scratch = scratch
        self._variables = variables
        self._threads = ThreadPoolExecutor(THREADS_MAX, "needs")  # of its own, since a download may take minutes
        self._downloadable: set[object] = set()  # What was available once is not downloaded again for each `apply`.

    async def examine(self, needs: Sequence[Need]) -> list[Examination]:
        """Return the result for each need. One that takes too long is unknown, and does not delay the others' results."""
        return await asyncio.gather(*map(self._examine, needs))

    async def _examine(self, need: Need) -> Examination:
        try:
            async with asyncio.timeout(limit_s([need])):
                if isinstance(need, Containers):
                    support = await RunnerClient(self._directory, may_start=False).container_support()
                    return _lacking(support.obstacle)
                return await asyncio.get_running_loop().run_in_executor(self._threads, self._examine_in_thread, need)
        except TimeoutError:
            return Examination(unknown=f"the check took longer than {limit_s([need]):g} s")
        except (LoggosError, OSError, subprocess.TimeoutExpired) as error:
            return Examination(unknown=str(error)[:_CAUSE_CHARS])

    def _examine_in_thread(self, need: Program | Database | DatabaseTools | Python) -> Examination:
        match need:
            case Program():
                return _lacking(self._why_no_program(need))
            case Database(spec):
                return needs_part(managed_of(spec)).examine(spec)
            case DatabaseTools(spec):
                return _lacking(self._why_no_tools(environment_part(managed_of(spec)).REQUIREMENTS))
            case Python(requests):
                return _lacking(self._why_no_python(requests))

    def _why_no_program(self, program: Program) -> str:
        name = program.name
        if name.startswith("/"):
            is_of_tasks = Path(name).is_relative_to(Path(self._directory).resolve())  # which may have written it
            return "" if is_of_tasks else _why_not_executable(name)
        if shutil.which(name, path=self._path) or (program.is_for_shell and _is_of_shell(name, program.is_for_bash)):
            return ""
        if name in _OF_BASH and not program.is_for_bash:
            return f'{name} is a command of bash, and not of /bin/sh: write the command as ["bash", "-c", "…"]'
        if not program.is_for_shell and (" " in name or _is_of_shell(name)):
            return f'"{name}" is no program, and no shell reads an array: write the command as one string'
        if advice := program_advice(name):
            return f"{name} was not found: {advice}"
        return f"{name} was not found: check its spelling, list its package in the requirements, or {install_advice()}"

    def _why_no_tools(self, requirements: Path) -> str:
        from loggos.fleet.code.archive import file_digest
        from loggos.fleet.code.cache import COMPLETE
        from loggos.fleet.code.environments import Environments
        from loggos.fleet.code.installation import is_undelivered
        from loggos.fleet.code.lock import Lock
        from loggos.fleet.code.tool import ToolError

        environment = Environments(self._cache / "environments").path(file_digest(requirements))
        if requirements in self._downloadable or os.path.exists(environment / COMPLETE):
            return ""
        with self._uv() as uv:
            options = ["--dry-run", "--python", sys.executable, "--target", str(uv.folder / "packages")]
            try:
                uv.install(Lock.parse(requirements.read_text(encoding="utf-8")), options)
            except ToolError as error:
                if not is_undelivered(error.output):
                    raise
                advice = "let a node reach an index, or start it with PIP_INDEX_URL or PIP_FIND_LINKS"
                return f"its package index does not deliver Patroni and Barman ({str(error)[:_CAUSE_CHARS]}): {advice}"
        self._downloadable.add(requirements)
        return ""

    def _why_no_python(self, requests: tuple[str, ...]) -> str:
        from packaging.specifiers import SpecifierSet

        from loggos.fleet.code.installation import find_interpreter

        # Tasks can write to the cache, so its interpreters are judged by their names, and are not started.
        cached = re.findall(r"cpython-(\d+\.\d+\.\d+)-", " ".join(glob("*", root_dir=self._cache / "pythons")))
        if requests in self._downloadable or any(version in SpecifierSet(each) for each in requests for version in cached):
            return ""
        with self._uv() as uv:
            try:
                found = find_interpreter(requests, uv, uv.folder / "pythons", lambda _: None, prefers_node=True)
            except InputError as error:
                return str(error)
            if Path(found).resolve().is_relative_to(uv.folder.resolve()):
                self._downloadable.add(requests)
        return ""

    @contextmanager
    def _uv(self) -> Iterator[Uv]:
        """Yield uv with the settings that it has in a task, in a folder that is then deleted."""
        from loggos.fleet.code.installer import index_settings
        from loggos.fleet.code.tool import Uv

        with tempfile.TemporaryDirectory(prefix="needs-", dir=self._scratch) as folder:
            own = {"PATH": self._variables.get("PATH", os.defpath), "HOME": folder, "TMPDIR": folder}
            yield Uv(Path(folder), {**_UV_VARIABLES, **index_settings(self._variables), **own})


def _lacking(reason: str) -> Examination:
    if reason:
        return Examination((Lack(reason),))
    return Examination()


def _why_not_executable(path: str) -> str:
    try:
        mode = os.stat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return f"{path} was not found: check its spelling, or {install_advice()}"
    is_executable = stat.S_ISREG(mode) and mode & (stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH)
    return "" if is_executable else f"{path} is not executable: name a program, or run `chmod +x` on it on every node"


def _is_of_shell(name: str, is_bash: bool = False) -> bool:
    """Return whether a name is one of the shell's keywords or built-in commands. Raises OSError."""
    shell = (shutil.which("bash") or "/bin/bash", "--norc", "-c") if is_bash else SHELL
    command = [*shell, 'command -v -- "$1"', "sh", name]
    done = subprocess.run(command, env={"PATH": os.devnull}, capture_output=True, timeout=_LIMITS_S[Program], check=False)
    return done.returncode == 0
