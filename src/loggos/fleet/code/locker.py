"""Turns a folder's requirements into a lock.

Another tool's lock is converted each time. Other requirements are resolved by uv, and the result is kept in the folder as
loggos.lock until they change. A release on the index therefore changes no revision by itself.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import url2pathname

from packaging.utils import canonicalize_name

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, file_digest
from loggos.fleet.code.lock import Index, Lock, Pin, Target
from loggos.fleet.code.other_locks import (
    READERS,
    Table,
    applies,
    own_indexes,
    project_dependencies,
    read_pipfile,
    read_with_extras,
    require_fresh,
)
from loggos.fleet.code.requirements import PROJECT_FILES, Requirements, is_loggos, optional_text, toml_table, workspace_root
from loggos.fleet.code.tool import ToolError, Uv

_HEADER: Final = "# Written by Loggos. Commit this file, and delete it to get newer versions. Inputs: "
_OTHER_VERSION: Final = r"Package `[^`]+` has version `[^`]+`, but the lockfile records"  # as after a release of the project


class PythonTooOldError(InputError):
    """The requirements cannot be resolved, and a package needs at least the Python `minor`."""

    minor = ""


@dataclass(frozen=True, slots=True)
class Locker:
    """Locks requirements for `target`. Pins of folders and of git commits have no hash: wheels.py replaces them."""

    requirements: Requirements
    target: Target
    uv: Uv
    report: Callable[[str], None]
    keeps_loggos: bool = False  # whether Loggos is locked like any package, because the node's cannot be used
    name: str = LOCK_NAME  # of the file in which a resolution is kept
    needed_python: tuple[str, ...] = ()  # saved with a resolution, so that the next `apply` chooses the same target
    overrides: tuple[str, ...] = ()  # for uv

    def lock(self, *, is_saved: bool = True) -> Lock:
        """Return the lock. Raises InputError."""
        source = self.requirements.source
        if source is None:
            return Lock()
        kind = self.requirements.kind
        try:
            if kind != "uv.lock" and kind not in READERS:
                return self._saved_or_resolved(source, is_saved)
            named = [pin._replace(indexes=tuple(map(self._named, pin.indexes))) for pin in self._read(source)]
            return Lock(tuple(self._with_hashes([self._portable(pin, source.parent) for pin in dict.fromkeys(named)])))
        except ToolError as error:
            raise self._unresolved(source, error) from None
        except InputError:
            raise
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            cause = f"it lacks the key {error}" if isinstance(error, KeyError) else str(error).partition("\n")[0]
            raise InputError(f"{source} cannot be read: {cause}; correct it, or write it again with its tool") from None

    def with_packages(self, lock: Lock, packages: Sequence[str], *, is_saved: bool = True) -> Lock:
        """Return a lock with further packages. Its own pins stay, and the others are kept in a file. Raises InputError."""
        folder = self.requirements.folder
        asked = sorted({_name(Pin(line), folder) for line in packages})
        own = {_name(pin, folder): pin for pin in lock.pins if applies(pin.marker, self.target.markers())}
        sources = [pin.indexes for pin in own.values() if "/" not in pin.requirement]
        usual = ((), max(sources, key=sources.count, default=()))
        # What has a source of its own is not looked up, since the usual index may have a stranger's package of that name.
        others = [name for name, pin in own.items() if pin.indexes not in usual or "/" in pin.requirement]
        apart = [name for name in others if name and name not in asked]
        pinned = [pin for name, pin in own.items() if name and name not in apart]
        overrides = tuple(f"{name}; python_version < '0'" for name in apart)
        constraints = (*(re.sub(r"\[.*?\]", "", pin.requirement) for pin in pinned), *overrides)
        indexes = sorted({index for pin in pinned for index in pin.indexes})
        locker = replace(
            self,
            requirements=Requirements(folder, options=lock.options, constraints=constraints),
            name=f"{self.name.removesuffix('lock')}with.{'.'.join(asked)[:100]}.lock",
            overrides=overrides,
            keeps_loggos=False,
        )

        def resolve(saved: Sequence[Pin]) -> Lock:
            self.report(f"Locking {', '.join(packages)} with uv")
            preferred = {_name(pin, folder): pin for pin in (*saved, *_all_versions(self.requirements))}
            pins = locker._compile(packages, indexes, [], list(preferred.values()))
            return Lock(tuple(pin for pin in pins if _name(pin, folder) not in own))

        try:
            added = locker._saved_or(resolve, packages, indexes, is_saved)
        except ToolError as error:
            advice = "correct the key packages, or add them to the project's own requirements"
            raise InputError(
                f"{', '.join(packages)} cannot be added to the locked versions: {advice}. uv reports: {error}"
            ) from None
        except (ValueError, TypeError) as error:
            raise InputError(f"{folder / locker.name} cannot be read: {error}; delete it") from None
        return replace(lock, pins=(*lock.pins, *added.pins))

    def _unresolved(self, source: Path, error: ToolError) -> InputError:
        message = f"{source}: the requirements cannot be resolved: {error}"
        minors = map(int, re.findall(r"(?:satisfy|requires?|depends? on) Python ?>= ?3\.(\d+)", error.output))
        later = [minor for minor in minors if minor > int(self.target.python.split(".")[1])]
        if not later:
            return InputError(message)
        too_old = PythonTooOldError(f'{message} Set python = "3.{min(later)}" in the fleet file.')
        too_old.minor = f"3.{min(later)}"
        return too_old

    def _read(self, source: Path) -> Iterable[Pin]:
        if self.requirements.kind == "uv.lock":
            return self._export(source)
        if self.requirements.extras:
            return read_with_extras(source, self.target.markers(), self.requirements.extras)
        return READERS[self.requirements.kind](source, self.target.markers())

    def _saved_or_resolved(self, source: Path, is_saved: bool) -> Lock:
        requirements = self.requirements
        lines = [*requirements.packages, *(requirements.loggos if self.keeps_loggos else ())]
        lines += [line for extra in requirements.extras for line in extra.lines]
        indexes: list[Index] = []
        loggos: list[Pin] = []
        if requirements.kind == "Pipfile":
            wanted = [self._portable(pin, source.parent) for pin in read_pipfile(source, self.target.markers())]
            lines = [pin.line() for pin in wanted]
            indexes = sorted({index for pin in wanted for index in pin.indexes})
            loggos = [pin for pin in wanted if is_loggos(pin.requirement)]
        if not lines:
            return Lock()

        def resolve(saved: Sequence[Pin]) -> Lock:
            self.report(f"Locking {source.name} with uv")
            uv_reads_project = source.name == "pyproject.toml" and bool(self._settings().get("sources") or requirements.extras)
            project = [str(source), *(each.uv_option.replace("--group=", f"--group={source}:") for each in requirements.extras)]
            given = {_identity(pin): pin.hashes for pin in map(Pin.parse, lines) if pin.hashes}
            pins = self._compile([] if uv_reads_project else lines, indexes, project if uv_reads_project else [], saved)
            pins = [pin._replace(hashes=given.get(_identity(pin), pin.hashes)) for pin in pins]
            return Lock((*pins, *loggos), requirements.options, self.needed_python)

        return self._saved_or(resolve, lines, indexes, is_saved)

    def _saved_or(
        self, resolve: Callable[[Sequence[Pin]], Lock], lines: Sequence[str], indexes: Sequence[Index], is_saved: bool
    ) -> Lock:
        """Return the saved lock if it is up to date, and otherwise what `resolve` makes of its pins."""
        path = self.requirements.folder / self.name
        text = optional_text(path) or optional_text(path.with_name(LOCK_NAME))
        if re.search("(?m)^<<<<<<< ", text):
            raise InputError(f"{path} has a merge conflict: keep either side, or delete the file")
        saved = Lock.parse(text)
        if path.exists() and text.startswith(self._header(lines, indexes, saved)):
            return saved
        lock = resolve(saved.pins)
        if is_saved:
            text = f"{self._header(lines, indexes, lock)}\n{lock.text()}"
            with suppress(OSError):  # A folder that is read-only is locked again each time.
                path.write_text(text.replace(" --hash=", " \\\n    --hash="), encoding="utf-8")
        return lock

    def _header(self, lines: Sequence[str], indexes: Sequence[Index], lock: Lock) -> str:
        """Return the first line of a lock that is up to date. For plain requirements, it is the same as in 0.7.0."""
        folder = self.requirements.folder
        paths = [path for pin in lock.pins if (path := local_path(pin, folder))]
        words = [folder / word for line in lines for word in line.split() if word.endswith((".whl", ".tar.gz"))]
        files = [file_digest(path) for path in dict.fromkeys([*words, *paths]) if os.path.isfile(path)]
        patterns = (*PROJECT_FILES, "requirements*.txt", "requirements*.in", "requirements/*")
        further: list[object] = [optional_text(file) for path in paths for each in patterns for file in sorted(path.glob(each))]
        further += [*indexes, *self._settings().items()]
        inputs = [lines, self.requirements.options, self.requirements.constraints, self.target.python, further or "", files]
        return _HEADER + hashlib.sha256(json.dumps(inputs, default=str).encode()).hexdigest()[:16]

    def _compile(
        self, lines: Sequence[str], indexes: Sequence[Index], arguments: Sequence[str], preferred: Sequence[Pin] = ()
    ) -> list[Pin]:
        """Resolve for all platforms if possible, because the nodes may differ, and otherwise for the target."""
        resolve = partial(self._resolve, lines, indexes)
        for_target = [*arguments, *self.target.uv_options()]
        try:
            pins = resolve([*arguments, "--universal", "--python-version", self.target.python], preferred)
        except ToolError:  # A folder of wheels lacks what only other systems need, or only the first patch releases of Python.
            try:
                return resolve(for_target, preferred)
            except ToolError as error:
                late = self.target._replace(python=self.target.markers()["python_full_version"])
                pins = resolve([*arguments, *late.uv_options()], preferred)
                self.report(
                    f"Warning: a node with an early patch release of Python {self.target.python} will lack a package. "
                    f"If you have such a node, provide the package and delete {self.name}. uv reports: {error}"
                )
                return pins
        # If an index publishes no hashes, uv computes that of a single wheel, which may be for another platform.
        if any(len(pin.hashes) == 1 and "/" not in pin.requirement for pin in pins):
            with suppress(ToolError):
                more = {pin.requirement: pin.hashes for pin in resolve(for_target, pins)}
                return [pin._replace(hashes=tuple(sorted({*pin.hashes, *more.get(pin.requirement, ())}))) for pin in pins]
        return pins

    def _resolve(
        self, lines: Sequence[str], indexes: Sequence[Index], arguments: Sequence[str], preferred: Sequence[Pin]
    ) -> list[Pin]:
        requirements = self.requirements
        stdin = "\n".join([*requirements.options, *(re.sub(r"^(-e|--editable)[ =]*(?=.*git\+)", "", line) for line in lines)])
        uv = self.uv.with_variables_of(stdin).with_indexes(indexes)
        with tempfile.TemporaryDirectory(prefix="loggos-lock-") as scratch:
            versions = [pin._replace(hashes=()).line() for pin in preferred if re.match(r"[\w.-]+==", pin.requirement)]
            overrides = [] if self.keeps_loggos else ["loggos; sys_platform == 'never'"]
            command = ["pip", "compile", "--generate-hashes", "--no-header", "--no-annotate", "--emit-index-annotation"]
            command += ["--python", uv.find_python(self.target.python) or sys.executable, *uv.index_options()]
            command += ["--overrides", _write(Path(scratch, "overrides.txt"), [*overrides, *self.overrides])]
            command += ["-c", _write(Path(scratch, "constraints.txt"), requirements.constraints)]
            command += ["-o", _write(Path(scratch, "lock.txt"), versions), *arguments, "-"]
            try:
                output = uv.run(command, stdin)
            except ToolError as error:
                if not error.lacks_history:
                    raise
                output = uv.without_history().run(command, stdin)
        known = {_address(index.url): index for index in (*self._declared_indexes(), *indexes)}
        pins = []
        for entry in re.split(r"\n(?=\S)", output):
            origins = [_address(url) for url in re.findall(r"# from (\S+)", entry)]
            for pin in Lock.parse(entry).pins:
                own = tuple(known[origin] for origin in origins if origin in known)
                pins.append(self._portable(_as_written(pin, stdin)._replace(indexes=own), requirements.folder))
        return [pin for pin in pins if self.keeps_loggos or not is_loggos(pin.requirement)]

    def _export(self, path: Path) -> Iterator[Pin]:
        packages = toml_table(path).get("package", [])
        self._require_fresh_uv_lock(path, packages)
        registries: dict[str, tuple[Index, ...]] = {}
        for package in packages:
            url = package["source"].get("registry", "")
            is_folder = bool(url) and "://" not in url
            url = Path(os.path.relpath(path.parent / url, self.requirements.folder)).as_posix() if is_folder else url
            key = f"{package['name']}=={package.get('version')}"
            registries[key] = registries.get(key, ()) + own_indexes(url, is_flat=is_folder)
        project = [] if path.parent == workspace_root(self.requirements.folder) else ["--project", str(path.parent)]
        project += [extra.uv_option for extra in self.requirements.extras]
        output = self.uv.run(["export", "--frozen", "--no-dev", *project, *([] if self.keeps_loggos else ["--prune=loggos"])])
        for pin in Lock.parse(output).pins:
            yield pin._replace(indexes=registries.get(pin.requirement, ()))

    def _require_fresh_uv_lock(self, path: Path, packages: Sequence[Table]) -> None:
        dependencies = project_dependencies(self.requirements.folder, self.target.markers())
        require_fresh(path, packages, dependencies, "run `uv lock`")
        versions = toml_table(path).get("requires-python", ">=3")
        python = self.uv.find_python(versions)
        if not python:
            self.report(f"Note: only the direct dependencies in uv.lock were checked: to check all, install a Python {versions}")
            return
        check = ["lock", "--check", "--python", python, "--project", str(path.parent)]
        try:  # To uv, a lock is also stale if this machine merely uses a mirror.
            self.uv.without_indexes().run([*check, "--offline"])
        except ToolError:
            try:
                self.uv.run([*check, *self.uv.index_options()])
            except ToolError as error:
                if not re.search(_OTHER_VERSION, error.output):
                    raise InputError(f"{path} is out of date, or cannot be checked: run `uv lock`. uv reports: {error}") from None
                self.report("Note: uv.lock has another version of the project, so only its direct dependencies were checked")

    def _with_hashes(self, pins: Sequence[Pin]) -> Iterator[Pin]:
        """Add the hashes that a lock lacks, as it does for a folder of wheels and for an index that publishes none."""
        for pin in pins:
            if pin.hashes or pin.requirement.startswith("./") or " @ git+" in pin.requirement or is_loggos(pin.requirement):
                yield pin
            elif applies(pin.marker, self.target.markers()):
                found = self._compile([pin.requirement], pin.indexes, ["--no-deps"])[0]
                if not found.hashes:  # uv computes a hash only when it reads the package's dependencies.
                    resolved = self._compile([found.requirement], pin.indexes, [])
                    found = next(each for each in resolved if each.requirement == found.requirement)
                yield pin._replace(requirement=found.requirement, hashes=found.hashes)

    def _settings(self) -> dict[str, Any]:
        """Return the project's settings for uv."""
        settings: dict[str, Any] = {}
        for folder in dict.fromkeys([workspace_root(self.requirements.folder), self.requirements.folder]):
            own = toml_table(folder / "pyproject.toml", "tool", "uv") | toml_table(folder / "uv.toml")
            settings |= own | ({"index": [*own["index"], *settings.get("index", ())]} if "index" in own else {})
        return settings

    def _declared_indexes(self) -> Iterator[Index]:
        settings = self._settings()
        for index in settings.get("index", ()):
            yield from own_indexes(index["url"], index.get("name", ""), is_flat=index.get("format") == "flat")
        for url in settings.get("find-links", ()):
            yield Index(url, is_flat=True)
        for url in (settings.get("index-url", ""), *settings.get("extra-index-url", ())):
            yield from own_indexes(url)

    def _named(self, index: Index) -> Index:
        return next((each for each in self._declared_indexes() if _address(each.url) == _address(index.url)), index)

    def _portable(self, pin: Pin, base: Path) -> Pin:
        """Return a pin whose path, which is absolute or relative to `base`, is relative to the folder."""
        place = re.sub(r"^(-e )?([\w.\[\],-]+ @ )?", "", pin.requirement)
        if place.startswith("file:"):
            place = url2pathname(urlsplit(place).path)
        elif "://" in place or not (place != pin.requirement or re.search(r"^\.|[/\\]|\.(whl|zip|gz)$", place)):
            return pin
        relative = os.path.relpath((base / place.removeprefix("${PROJECT_ROOT}/")).resolve(), self.requirements.folder)
        return pin._replace(requirement=f"./{Path(relative).as_posix()}")


def local_path(pin: Pin, folder: Path) -> Path | None:
    """Return the folder or the file that a pin names, if any."""
    return (folder / pin.requirement).resolve() if pin.requirement.startswith("./") else None


def _as_written(pin: Pin, requirements: str) -> Pin:
    """Return a pin whose URL has the credentials as the requirements have them, such as ${TOKEN}, which uv expands or masks."""
    for credentials, place in re.findall(r"://([^/\s]*@)([^\s@#]+)", requirements):
        if found := re.search(rf"://([^/\s]*@)?(?={re.escape(place)}([@#]|$))", pin.requirement):
            return pin._replace(requirement=pin.requirement.replace(found[0], f"://{credentials}", 1))
    return pin


def _all_versions(requirements: Requirements) -> list[Pin]:
    """Return the versions in another tool's lock, with those of the groups that are not installed."""
    if requirements.source is None or requirements.kind not in ("uv.lock", *READERS):
        return []
    if requirements.kind == "Pipfile.lock":
        entries = json.loads(optional_text(requirements.source)).get("develop", {})
        return [Pin(name + entry.get("version", "")) for name, entry in entries.items()]
    entries = toml_table(requirements.source).get("package", ())
    return [Pin(f"{entry['name']}=={entry['version']}") for entry in entries if "version" in entry]


def _name(pin: Pin, folder: Path) -> str:
    """Return the name of a pin's package, or "" if only its build would tell."""
    if path := local_path(pin, folder):
        project = toml_table(path / "pyproject.toml", "project") or toml_table(path / "pyproject.toml", "tool", "poetry")
        return canonicalize_name(path.name.partition("-")[0] if path.suffix == ".whl" else str(project.get("name", "")))
    found = re.match(r"[\w.-]++(?![:+])", pin.requirement)
    return canonicalize_name(found[0]) if found else ""


def _identity(pin: Pin) -> str:
    return canonicalize_name(re.sub(r"\[.*\]|\s", "", pin.requirement))


def _address(url: str) -> str:
    return re.sub("//[^/]*@", "//", url).rstrip("/")


def _write(path: Path, lines: Sequence[str]) -> str:
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return str(path)
