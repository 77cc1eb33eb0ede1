"""Compares the public API (docs/reference/compatibility.md) with every released commit: `python -m tests.release.public_api`."""

from __future__ import annotations

import io
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import griffe

from loggos.base.moved_modules import MOVED_MODULES
from tests.skip_ledger import RELEASES, has_released_commit

ROOT = Path(__file__).resolve().parents[2]
# Reported by griffe, though old calls work: `acquire(5)` still waits for 5 seconds, and `verdict` takes `load` by position.
# The defaults of `hosts` are constants with the same text.
COMPATIBLE = {
    "loggos.client.cluster.connect(hosts): PARAMETER_CHANGED_DEFAULT",
    "loggos.client.async_cluster.connect_async(hosts): PARAMETER_CHANGED_DEFAULT",
    "loggos.client.distributed_lock.DistributedLock.__init__(hosts): PARAMETER_CHANGED_DEFAULT",
    "loggos.balance.adapters.http.verdict(load): PARAMETER_CHANGED_KIND",
    "loggos.client.recipes.lock.Lock.acquire(timeout): PARAMETER_MOVED",
    "loggos.client.distributed_lock.DistributedLock.acquire(timeout): PARAMETER_MOVED",
}
INTERNAL = ("loggos.balance.adapters.aiohttp.BalancedSession.send(",)  # as docs/reference/compatibility.md says


class SourceTree:
    """One version of the package. Modules are parsed on demand, since the public API reaches only a small part of them."""

    def __init__(self, files: Mapping[str, bytes], moved: Mapping[str, str]) -> None:
        self._files = files
        self._moved = moved
        self._collection = griffe.ModulesCollection()
        self._modules: dict[str, griffe.Module] = {}

    def module(self, name: str) -> griffe.Module | None:
        name = self._moved.get(name, name)
        stem = name.replace(".", "/")
        path = next((path for path in (f"{stem}.py", f"{stem}/__init__.py") if path in self._files), None)
        if path is not None and name not in self._modules:
            package, _, last = name.rpartition(".")
            parent = self.module(package) if package else None
            code = self._files[path].decode()
            module = griffe.visit(last, Path(path), code, parent=parent, modules_collection=self._collection)
            (self._collection if parent is None else parent).set_member(last, module)
            self._modules[name] = module
        return self._modules.get(name)

    def find(self, path: str) -> griffe.Object | None:
        """Return the definition behind a dotted name, with the modules of its base classes loaded."""
        module_name, _, name = path.rpartition(".")
        module = self.module(module_name)
        found = module.members.get(name) if module is not None else None
        if isinstance(found, griffe.Alias):
            return self.find(found.target_path)
        if isinstance(found, griffe.Class):
            for base in found.bases:
                self.find(base if isinstance(base, str) else base.canonical_path)
        return found

    def exported(self, name: str) -> list[str]:
        module = self.module(name)
        if module is None:
            return []
        if module.exports is not None:
            return [str(export) for export in module.exports]
        return [key for key, member in module.members.items() if member.is_public and not member.is_module]


def working_tree() -> SourceTree:
    source = ROOT / "src"
    return SourceTree({path.relative_to(source).as_posix(): path.read_bytes() for path in source.rglob("*.py")}, MOVED_MODULES)


def released_tree(commit: str) -> SourceTree:
    packed = subprocess.run(["git", "-C", str(ROOT), "archive", commit, "src/loggos"], capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        files = {entry.name.removeprefix("src/"): archive.extractfile(entry).read() for entry in archive if entry.isfile()}
    return SourceTree(files, {})


def documented() -> dict[str, list[str]]:
    """Return the names that docs/reference/compatibility.md lists for each module."""
    rows = re.findall(
        r"^\| `(loggos[\w.]*)` \|([^|]*)\|", (ROOT / "docs/reference/compatibility.md").read_text(encoding="utf-8"), re.MULTILINE
    )
    return {module: re.findall(r"`([^`]+)`", names) for module, names in rows}


def public_paths(tree: SourceTree, public: Mapping[str, list[str]]) -> Iterator[str]:
    for module, names in public.items():
        for name in tree.exported(module) if names == ["*"] else names:
            yield f"{module}.{name}"


def breaking_changes(old: SourceTree, new: SourceTree, public: Mapping[str, list[str]]) -> list[str]:
    found = set()
    for path in public_paths(old, public):
        before = old.find(path)
        after = new.find(path)
        if before is not None and after is None:
            found.add(f"{path}: OBJECT_REMOVED")
        elif before is not None:
            found.update(map(_describe, griffe.find_breaking_changes(_module_of(before), _module_of(after))))
    return sorted(change for change in found - COMPATIBLE if not change.startswith(INTERNAL))


def lost_paths(old: SourceTree, new: SourceTree, public: Mapping[str, list[str]]) -> list[str]:
    """Return the public names that cannot be imported from the module that defined them."""
    defined = {definition.path for path in public_paths(old, public) if (definition := old.find(path)) is not None}
    return sorted(path for path in defined if new.find(path) is None)


def _module_of(definition: griffe.Object) -> griffe.Module:
    """Wrap one definition, because griffe compares the members of two containers."""
    alias = griffe.Alias("compared", definition)
    alias.public = True
    module = griffe.Module("api")
    module.set_member("compared", alias)
    return module


def _describe(breakage: griffe.Breakage) -> str:
    values = (breakage.old_value, breakage.new_value)
    parameter = next((f"({value.name})" for value in values if isinstance(value, griffe.Parameter)), "")
    return f"{breakage.obj.path}{parameter}: {breakage.kind.name}"


def main() -> int:
    public = documented()
    present = working_tree()
    faults = [
        f"{module}: in docs/reference/compatibility.md, but does not exist" for module in public if present.module(module) is None
    ]
    faults += [
        f"{path}: in docs/reference/compatibility.md, but does not exist"
        for path in public_paths(present, public)
        if not present.find(path)
    ]
    if has_released_commit():
        for commit in RELEASES:
            released = released_tree(commit)
            faults += [f"{change} since {commit}" for change in breaking_changes(released, present, public)]
            faults += [f"{path}: moved since {commit}; add it to MOVED_MODULES" for path in lost_paths(released, present, public)]
    else:
        print("SKIPPED: the API was not compared with the releases, which are not in this checkout. Run `git fetch --unshallow`.")
    for fault in faults:
        print(fault)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
