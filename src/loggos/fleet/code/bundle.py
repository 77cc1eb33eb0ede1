"""Adds to a folder's files what the nodes need for its environment: the lock, and the packages that no index has."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from loggos.base.errors import InputError
from loggos.fleet.code.archive import BUILT_NAME, LOCK_NAME, WHEELS_NAME, Member, file_digest
from loggos.fleet.code.installer import user_settings
from loggos.fleet.code.lock import Lock, Pin, Target
from loggos.fleet.code.locker import Locker, PythonTooOldError, local_path
from loggos.fleet.code.other_locks import applies
from loggos.fleet.code.python_version import Python, choose_python, lock_name, names_python
from loggos.fleet.code.requirements import Packaging, Requirements, installs_itself, is_loggos, read_requirements, toml_table
from loggos.fleet.code.tool import ToolError, Uv
from loggos.fleet.code.wheels import Builder


@dataclass(frozen=True, slots=True)
class Bundler:
    """Packages folders with the user's `variables`. `target` asks the cluster, and is called only if necessary."""

    target: Callable[[], Target]
    variables: Mapping[str, str]
    report: Callable[[str], None]
    is_vendoring: bool = False
    is_dry_run: bool = False

    def bundle(self, folder: Path, members: Sequence[Member], packaging: Packaging, scratch: Path) -> tuple[list[Member], str]:
        """Return the members of a folder's archive, and the digest of its lock or "". Raises InputError."""
        folder = folder.resolve()
        is_off = packaging.requirements is None
        requirements = Requirements(folder) if is_off else read_requirements(folder, packaging, self.report)
        has_project = not is_off and installs_itself(requirements) and not _is_loggos(Pin("./."), folder)
        has_keys = packaging.python or packaging.packages
        if not (requirements.source or has_project or has_keys or (not is_off and names_python(requirements))):
            if packaging.is_application and not is_off and any(member.name.endswith(".py") for member in members):
                self.report("Note: the folder lists no requirements, so it runs with the nodes' Python and packages")
            return list(members), ""
        node = self.target()
        uv = Uv(folder, user_settings(self.variables)).with_setuptools_output(scratch, builds=False)
        python, lock = self._python_and_lock(requirements, packaging, node, uv)
        target = node._replace(python=python.minor)
        requests = [each for each in python.requests if not self.is_vendoring or f"=={python.minor}." in each]
        builder = Builder(uv, target, scratch, self.report)
        files = {member.name: member for member in members}
        lock = replace(lock, pins=self._built(lock.pins, builder, files, packaging, has_project), python=tuple(requests))
        if self.is_vendoring and lock.pins:
            lock = _vendored(lock, builder, files)
        if not (lock.pins or lock.python or lock.is_isolated):
            return list(members), ""
        if re.search(r"https?://[^/\s:]*:[^/\s$]+@", lock.text()):
            advice = "write ${TOKEN} in its place, also in any lock file, export TOKEN, and set the secret UV_INDEX_TOKEN"
            raise InputError(f"a URL in the requirements has a password, which would be uploaded with the code: {advice}")
        (scratch / LOCK_NAME).write_bytes(lock.text().encode())
        return [*files.values(), Member(LOCK_NAME, scratch / LOCK_NAME)], file_digest(scratch / LOCK_NAME)

    def python_of(self, folder: Path, packaging: Packaging) -> str:
        """Return the minor version of the Python that a bundled folder runs on. Raises InputError."""
        folder = folder.resolve()
        is_off = packaging.requirements is None
        requirements = Requirements(folder) if is_off else read_requirements(folder, packaging, lambda _: None)
        return choose_python(requirements, packaging, self.target().python, lambda _: None).minor

    def _python_and_lock(self, requirements: Requirements, packaging: Packaging, node: Target, uv: Uv) -> tuple[Python, Lock]:
        """Lock for the folder's Python. An application that names no version moves to a later one if a package needs that."""
        python = choose_python(requirements, packaging, node.python, self.report)
        while True:  # Each round has a later version.
            try:
                return python, self._lock(requirements, packaging, node, uv, python)
            except PythonTooOldError as error:
                python = choose_python(requirements, packaging, node.python, lambda _: None, (f">={error.minor}",))
                if python.minor != error.minor:
                    raise
                self.report(f"Using Python {python.minor}, from the requirements (>={error.minor})")

    def _lock(self, requirements: Requirements, packaging: Packaging, node: Target, uv: Uv, python: Python) -> Lock:
        """Return a lock that never takes Loggos from an index, where the name may belong to a stranger."""
        target = node._replace(python=python.minor)
        has_node_python = target == node
        keeps_loggos = not has_node_python and bool(requirements.loggos)
        refusal = InputError(
            f"{requirements.source} requires loggos, but the nodes' Loggos does not run on Python {target.python}: use the "
            "nodes' Python, or put the wheel of Loggos into the folder and require it by its path"
        )
        if keeps_loggos and requirements.kind != "uv.lock" and not any(re.search(r"/|\.whl", x) for x in requirements.loggos):
            raise refusal
        locker = Locker(requirements, target, uv, self.report, keeps_loggos, lock_name(packaging), python.needed)
        lock = locker.lock(is_saved=not self.is_dry_run)
        if packaging.packages:
            lock = locker.with_packages(lock, packaging.packages, is_saved=not self.is_dry_run)
        loggos = [pin for pin in lock.pins if _is_loggos(pin, requirements.folder)]
        if not has_node_python:
            if any("/" not in pin.requirement for pin in loggos):
                raise refusal
            return replace(lock, is_isolated=True)
        is_isolated = packaging.is_application and packaging.requirements is not None and not (loggos or requirements.loggos)
        return replace(lock, pins=tuple(pin for pin in lock.pins if pin not in loggos), is_isolated=is_isolated)

    def _built(
        self, pins: Sequence[Pin], builder: Builder, files: dict[str, Member], packaging: Packaging, has_project: bool
    ) -> tuple[Pin, ...]:
        """Return pins that all have hashes, and add the packages that were built for them to `files`."""
        own = Pin("./.")
        is_listed = any(pin.requirement == own.requirement for pin in pins)
        result = []
        for pin in [*pins, own] if has_project and not is_listed else pins:
            is_remote = not pin.requirement.startswith("./")
            if pin.hashes and (is_remote or pin.requirement[2:] in files):
                result.append(pin)
            elif applies(pin.marker, builder.target.markers()):
                try:
                    result.append(_build(pin, builder, files))
                except ToolError as error:
                    if pin != own or (packaging.is_application and is_listed):
                        name = local_path(pin, builder.uv.folder) or pin.requirement.partition(" @ ")[0]
                        raise InputError(f"the package {name} cannot be built: {error}") from None
                    self.report(f"Note: the project itself is not installed, so it runs from its folder. {error}")
        return tuple(result)


def _is_loggos(pin: Pin, folder: Path) -> bool:
    path = local_path(pin, folder)
    return is_loggos(pin.requirement) or bool(path and toml_table(path / "pyproject.toml", "project").get("name") == "loggos")


def _build(pin: Pin, builder: Builder, files: dict[str, Member]) -> Pin:
    package = local_path(pin, builder.uv.folder)
    if " @ git+" in pin.requirement:
        package = builder.from_git(pin.requirement)
    elif package is None:
        raise ToolError("it has no hash: put its wheel into the folder, and require that")
    elif package.is_dir():
        is_inside = package.is_relative_to(builder.uv.folder)
        package, generated = builder.from_folder(package, list(files.values()) if is_inside else ())
        files.update((member.name, member) for member in generated)
    elif not package.is_file():
        raise ToolError("it does not exist")
    name = f"{BUILT_NAME}/{package.name}"
    files[name] = Member(name, package)
    return Pin(f"./{name}", pin.marker, pin.hashes or (f"sha256:{file_digest(package)}",))


def _vendored(lock: Lock, builder: Builder, files: dict[str, Member]) -> Lock:
    """Add the wheels of a lock to `files`, and return a lock that installs just these."""
    built = {f"./{name}": files.pop(name).source.as_uri() for name in list(files) if name.startswith(f"{BUILT_NAME}/")}
    pins = [pin._replace(requirement=built.get(pin.requirement, pin.requirement)) for pin in lock.pins]
    try:
        wheels = builder.vendor(replace(lock, pins=tuple(pins)))
    except ToolError as error:
        raise InputError(f"the requirements cannot be vendored: {error}") from None
    files.update((name, Member(name, wheel)) for wheel in wheels for name in [f"{WHEELS_NAME}/{wheel.name}"])
    pins = [Pin("==".join(wheel.name.split("-")[:2]), hashes=(f"sha256:{file_digest(wheel)}",)) for wheel in wheels]
    return replace(lock, pins=tuple(pins), options=("--no-index", f"--find-links {WHEELS_NAME}"))
