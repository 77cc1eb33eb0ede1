"""Finds out whether this machine's PostgreSQL could run a database: its version, its modules and its settings.

`postgres -C NAME` checks all settings, prints the value of one, and exits. For a value that is computed at run time, it first
makes the checks of a real start that involve several settings, which needs a control file. It opens no port and no log.

An extension's settings, whose names have a dot, are checked when its library is loaded. PostgreSQL then only warns, and ignores
the setting. `-C` hides warnings, so a server is started whose last library cannot exist. It exits before it opens a port.

Some libraries run what a setting says, as plperl does, and the caller can read the cluster's keys. So only libraries that are
known not to do that are loaded, and only from PostgreSQL's own folder. The settings of other extensions are not checked.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.databases.postgres.health.statements import with_library
from loggos.databases.postgres.instance.configuration import tunable_settings
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.modules import installed_libraries, library_names, missing_modules, not_preloaded
from loggos.databases.postgres.instance.packages import module_advice
from loggos.databases.postgres.instance.programs import DatabaseError, UnavailableError, find_programs, installed_versions, run
from loggos.databases.postgres.pool.program import find_pgbouncer
from loggos.fleet.agent.needs import Examination, Lack
from loggos.fleet.managed.postgres.names import VERSION_ZNODE, namespace_of
from loggos.fleet.managed.postgres.rules import setting_problem

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host
    from loggos.fleet.specs.workloads import Postgres, WorkloadSpec

RUN_S: Final = 60  # for a program that takes less than a second on an idle machine
_SIZE_VERSION: Final = 15  # the first that has the setting shared_memory_size
_PAGES_PER_MIB: Final = 128
_NOBODY: Final = 65_534  # initdb and the server do not run as root
_HUGE_PAGES: Final = (Path("/proc/sys/vm/nr_hugepages"), Path("/proc/sys/vm/nr_overcommit_hugepages"))
_LOADABLE: Final = (
    "auth_delay", "auto_explain", "pg_cron", "pg_prewarm", "pg_stat_statements", "pg_trgm", "pglogical", "plpgsql",
    "postgres_fdw",
)
_LAST_LIBRARY: Final = f"{os.devnull}/end-of-libraries"
_WARNING: Final = re.compile(r"^WARNING: +(.+)(?:\n(?:DETAIL|HINT): +(.+))?", re.MULTILINE)


async def as_started(host: Host, spec: WorkloadSpec) -> WorkloadSpec:
    """Return the specification with the major version of the database's data, if it has any. Raises ApiError."""
    assert spec.postgres is not None
    present = int(await host.read_znode(f"{namespace_of(spec.name)}/{VERSION_ZNODE}") or 0)
    return replace(spec, postgres=replace(spec.postgres, version=present or spec.postgres.version))


def examine(spec: WorkloadSpec) -> Examination:
    """Return what this machine lacks for a database. This blocks, and raises DatabaseError or OSError."""
    return examine_below(Path("/"), spec)


def examine_below(root: Path, spec: WorkloadSpec) -> Examination:
    """Return what the PostgreSQL that is installed below `root` lacks for a database."""
    postgres = spec.postgres
    assert postgres is not None
    try:
        programs = find_programs(postgres.version, root)
    except UnavailableError as error:
        return Examination((Lack(str(error), "version" if postgres.version else ""),))
    version = postgres.version or max(installed_versions(root))
    extensions, libraries = missing_modules(programs, postgres)
    advice = {name: f"{module_advice([name], version)}, or remove it" for name in (*extensions, *(each for _, each in libraries))}
    lacks = [Lack(f'PostgreSQL {version} has no extension "{name}": {advice[name]}', "extensions") for name in extensions]
    for setting, name in libraries:
        lacks.append(Lack(f'PostgreSQL {version} has no library "{name}" for {setting}: {advice[name]}', "settings"))
    for name in not_preloaded(postgres):
        reason = f'"{name}" works only if PostgreSQL loads it at its start: add it to settings.shared_preload_libraries'
        lacks.append(Lack(reason, "extensions" if name in postgres.extensions else "settings"))
    try:
        if spec.has_pool:
            find_pgbouncer()
    except DatabaseError as error:
        lacks.append(Lack(str(error), "pool"))
    try:
        if postgres.settings:
            lacks += [Lack(problem, "settings") for problem in _setting_problems(spec, programs, version)]
    except DatabaseError as error:
        return Examination(tuple(lacks), str(error), version)
    return Examination(tuple(lacks), version=version)


def _setting_problems(spec: WorkloadSpec, programs: Path, version: int) -> Iterator[str]:
    assert spec.postgres is not None
    # The reader of a fleet file has refused these, but another client may send them. Some make PostgreSQL read other files.
    if problems := [f"{name}: {problem}" for name, value in spec.postgres.settings if (problem := setting_problem(name, value))]:
        yield from problems
        return
    memory_mib = spec.resources.memory_mib
    size_mib = sum(volume.size_mib for volume in spec.volumes)
    instance = Instance(spec.name, spec.postgres, 0, spec.count, memory_mib, size_mib, passwords={}, is_secured=False)
    settings = with_library(tunable_settings(instance), programs)
    postgres = replace(spec.postgres, settings=tuple(settings.items()))
    settings["shared_preload_libraries"] = _loadable(programs, library_names(postgres, ["shared_preload_libraries"]))
    try:
        shared_mib = _shared_memory_mib(programs, version, settings)
        needs_huge_pages = "huge_pages" in settings and _value_of("huge_pages", programs, settings) == "on"
    except _RejectedError as error:
        _shared_memory_mib(programs, version, {})  # If this fails too, the settings are not the cause.
        yield f"PostgreSQL {version} does not start with these settings: {error}. Correct or remove the setting"
        return
    if any("." in name for name, _ in spec.postgres.settings):
        for reason in _ignored_settings(programs, version, postgres):
            yield f"PostgreSQL {version} would ignore a setting: {reason}. Correct or remove the setting"
    if shared_mib > memory_mib:
        what = f"these settings need {shared_mib:,} MiB of shared memory, and the database has {memory_mib:,} MiB"
        yield f"{what}: raise `memory`, or lower shared_buffers or max_connections"
    if needs_huge_pages and not any(path.exists() and int(path.read_bytes()) for path in _HUGE_PAGES):
        yield 'huge_pages is on, and this machine has none: set the sysctl vm.nr_hugepages on every node, or write "try"'


def _loadable(programs: Path, names: Iterable[str]) -> str:
    """Return a value for shared_preload_libraries with those of the libraries that may be loaded here."""
    return ",".join(f"$libdir/{name}" for name in installed_libraries(programs, sorted(set(names).intersection(_LOADABLE))))


def _ignored_settings(programs: Path, version: int, postgres: Postgres) -> list[str]:
    """Return PostgreSQL's warnings about the settings of the libraries that a database uses. Raises UnavailableError."""
    libraries = _loadable(programs, {"plpgsql", *postgres.extensions, *library_names(postgres)})
    settings = dict(postgres.settings) | {"shared_preload_libraries": f"{libraries},{_LAST_LIBRARY}".lstrip(",")}
    with _data_directory(programs, version) as data:
        output = _run_unprivileged([f"{programs}/postgres", *_options(settings, data, "warning")], data).stderr
    if _LAST_LIBRARY not in output:
        raise UnavailableError(f"postgres has not checked the settings of extensions: {' '.join(output.split())}")
    reasons = (f"{warning}. {detail}".rstrip(". ") for warning, detail in _WARNING.findall(output))
    return [reason for reason in reasons if any(f'"{name}"' in reason for name in settings if "." in name)]


class _RejectedError(DatabaseError):
    """PostgreSQL has rejected its settings, for this reason."""


def _shared_memory_mib(programs: Path, version: int, settings: Mapping[str, str]) -> int:
    """Return the size of the server's shared memory, or at least of its buffers. Raises _RejectedError."""
    buffers_mib = int(_value_of("shared_buffers", programs, settings)) // _PAGES_PER_MIB
    if version < _SIZE_VERSION:
        return buffers_mib
    with _data_directory(programs, version) as data:
        return int(_value_of("shared_memory_size", programs, settings, data))


@contextmanager
def _data_directory(programs: Path, version: int) -> Iterator[str]:
    """Yield a temporary data directory that has only what PostgreSQL reads before it loads libraries."""
    control = _control_file(programs, (programs / "postgres").stat().st_ctime_ns)
    with tempfile.TemporaryDirectory(prefix="loggos-settings-") as data:
        Path(data, "PG_VERSION").write_text(f"{version}\n")
        Path(data, "global").mkdir()
        Path(data, "global/pg_control").write_bytes(control)
        yield data


def _options(settings: Mapping[str, str], data: str, severity: str) -> list[str]:
    """Return the options with which postgres has these settings, and prints the messages of at least this severity."""
    # Some settings change the form or the destination of an error. They are checked after all others, and then overridden.
    ordered = sorted(settings, key=lambda setting: setting.startswith(("log_", "lc_messages")))
    options = ["--log_line_prefix=", *(f"--{setting}={settings[setting]}" for setting in ordered)]
    options += ["--log_line_prefix=", "--log_destination=stderr", "--log_error_verbosity=default", "--lc_messages=C"]
    return ["-D", data, f"--config_file={os.devnull}", *options, f"--log_min_messages={severity}"]


def _value_of(name: str, programs: Path, settings: Mapping[str, str], data: str = "/") -> str:
    """Return a setting's value. Raises _RejectedError, or UnavailableError if the program does not run."""
    try:
        return run([f"{programs}/postgres", "-C", name, *_options(settings, data, "fatal")], env={}, timeout_s=RUN_S)
    except DatabaseError as error:
        # PostgreSQL reports a few of its checks without a severity, after its own name.
        if reason := re.search(r"(?:FATAL|postgres): (?!error while loading)(.+)", str(error)):
            raise _RejectedError(reason[1].removesuffix(".")) from None
        raise UnavailableError(str(error)) from None


@cache
def _control_file(programs: Path, changed_ns: int) -> bytes:
    """Return the control file of an empty data directory. initdb runs once for each installation. Raises OSError."""
    with tempfile.TemporaryDirectory(prefix="loggos-settings-") as data:
        command = [f"{programs}/initdb", "--no-sync", "--locale=C", "--auth=reject", "--username=postgres", data]
        done = _run_unprivileged(command, data)
        if done.returncode:
            raise UnavailableError(f"initdb failed: {' '.join(done.stderr.split())}")
        return Path(data, "global/pg_control").read_bytes()


def _run_unprivileged(command: list[str], data: str) -> subprocess.CompletedProcess[str]:
    """Run a program as the owner of a data directory, which root first gives away. Raises OSError."""
    user = _NOBODY if os.geteuid() == 0 else None
    if user is not None:
        for path in Path(data), *Path(data).rglob("*"):
            os.chown(path, user, user)
    return subprocess.run(
        command, user=user, group=user, cwd=data, env={}, capture_output=True, errors="replace", timeout=RUN_S, check=False
    )
