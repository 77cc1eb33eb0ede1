"""Compares the public API with the last release: `python -m tests.release.public_api`.

A release's API is what docs/reference/compatibility.md lists, what any `__all__` of that release lists, and all public members of
the modules that its manual names.
"""

from __future__ import annotations

import ast
import copy
import io
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import griffe

from loggos.base.moved_modules import MOVED_MODULES
from tests.release.breaks import ADVICE, unlisted
from tests.skip_ledger import LAST_RELEASE, HistoryMissing, has_released_commit

ROOT = Path(__file__).resolve().parents[2]
# Decision records name these scripts as the source of a measurement. They are in bench/micro, and not in the wheel.
DEVELOPER_SCRIPTS = "loggos.bench.micro"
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
        if module is None:
            return None
        found = module.members.get(name)
        if found is None:
            starred = [alias.wildcard for alias in module.members.values() if alias.is_alias and alias.wildcard]
            return next((self.find(f"{other}.{name}") for other in starred if name in self.exported(other)), None)
        if isinstance(found, griffe.Alias):
            return self.find(found.target_path)
        if isinstance(found, griffe.Class):
            for base in found.bases:
                self.find(base if isinstance(base, str) else base.canonical_path)
        return found

    def resolve(self, path: str) -> griffe.Object | None:
        """Like `find`, but also follow an assignment such as `former = present`."""
        found = self.find(path)
        if isinstance(found, griffe.Attribute) and isinstance(found.value, griffe.ExprName):
            return self.find(found.value.canonical_path) or found
        return found

    def with_export_list(self) -> list[str]:
        """Return the modules that have an `__all__`."""
        paths = [path for path, code in self._files.items() if path.endswith(".py") and b"\n__all__" in b"\n" + code]
        return [path.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for path in paths]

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


def released_manual(commit: str) -> str:
    command = ["git", "-C", str(ROOT), "grep", "-h", "loggos", commit, "--", "README.md", "docs/*.md"]
    return subprocess.run(command, capture_output=True, check=True, encoding="utf-8").stdout


def named_modules(tree: SourceTree, manual: str) -> set[str]:
    """Return the modules that a manual names or imports, other than as the program of `python -m`."""
    paths = set(re.findall(r"(?<!-m )\bloggos(?:\.\w+)+", manual))
    for package, names in re.findall(r"from (loggos[\w.]*) import ([\w, ]+)", manual):
        paths.update(f"{package}.{name}" for name in re.findall(r"\w+", names))
    prefixes = {path.rsplit(".", cut)[0] for path in paths for cut in range(path.count(".") + 1)}
    return {name for name in prefixes if not name.startswith(DEVELOPER_SCRIPTS) and tree.module(name) is not None}


def offered(tree: SourceTree, manual: str) -> dict[str, list[str]]:
    """Return the names that the users of a release could take for public, by module."""
    names = {module: tree.exported(module) for module in tree.with_export_list()}
    for module in named_modules(tree, manual):
        defined = [member for member in tree.module(module).members.values() if not member.is_alias and not member.is_module]
        names.setdefault(module, []).extend(member.name for member in defined)
    return {module: [name for name in listed if not name.startswith("_")] for module, listed in names.items()}


def public_paths(tree: SourceTree, public: Mapping[str, list[str]]) -> Iterator[str]:
    for module, names in public.items():
        for name in tree.exported(module) if names == ["*"] else names:
            yield f"{module}.{name}"


def breaking_changes(old: SourceTree, new: SourceTree, public: Mapping[str, list[str]]) -> list[str]:
    found = set()
    for path in public_paths(old, public):
        before = old.resolve(path)
        after = new.resolve(path)
        if before is not None and after is None:
            found.add(f"{path}: OBJECT_REMOVED")
        elif before is not None:
            found.update(_changed_fields(before, after))
            found.update(f"{after.path}({name}): PARAMETER_REMOVED" for name in _lost_keywords(before, after))
            before = _with_present_keywords(before, after)
            found.update(map(_describe, griffe.find_breaking_changes(_module_of(before), _module_of(after))))
    return sorted(change for change in found if not change.startswith(INTERNAL))


def lost_paths(old: SourceTree, new: SourceTree, public: Mapping[str, list[str]]) -> list[str]:
    """Return the public names that cannot be imported from the module that defined them."""
    defined = {definition.path for path in public_paths(old, public) if (definition := old.find(path)) is not None}
    return sorted(path for path in defined if new.find(path) is None)


def _former_keywords(function: griffe.Object) -> dict[str, str]:
    """Return the arguments of a function's `@former_keywords`."""
    calls = [ast.parse(str(each.value), mode="eval").body for each in getattr(function, "decorators", ())]
    ours = [call for call in calls if isinstance(call, ast.Call) and ast.unparse(call.func) == "former_keywords"]
    return {keyword.arg: ast.literal_eval(keyword.value) for call in ours for keyword in call.keywords}


def _lost_keywords(before: griffe.Object, after: griffe.Object) -> set[str]:
    return _former_keywords(before).keys() - _former_keywords(after).keys()


def _with_present_keywords(before: griffe.Object, after: griffe.Object) -> griffe.Object:
    """Return a released function with the present names of those arguments whose former names still work."""
    renamed = _former_keywords(after)
    if not renamed or not isinstance(before, griffe.Function):
        return before
    function = copy.copy(before)
    function.parameters = griffe.Parameters(
        *(griffe.Parameter(renamed.get(old.name, old.name), kind=old.kind, default=old.default) for old in before.parameters)
    )
    return function


def _changed_fields(before: griffe.Object, after: griffe.Object) -> Iterator[str]:
    """Compare the generated constructors of two records, which griffe does not see."""
    old = [field.name for field in _fields(before)]
    for position, field in enumerate(_fields(after) if old else ()):
        if field.name in old and old.index(field.name) != position:
            yield f"{after.path}({field.name}): PARAMETER_MOVED"
        elif field.name not in old and field.value is None:
            yield f"{after.path}({field.name}): PARAMETER_ADDED_REQUIRED"


def _fields(record: griffe.Object) -> list[griffe.Attribute]:
    """Return the fields of a dataclass, a NamedTuple or a Struct."""
    if not isinstance(record, griffe.Class):
        return []
    declaration = " ".join(map(str, [*record.bases, *(each.value for each in record.decorators)]))
    if not re.search(r"\b(dataclass|NamedTuple|Struct)\b", declaration):
        return []
    attributes = [member for member in record.members.values() if isinstance(member, griffe.Attribute)]
    return [each for each in attributes if each.annotation and "instance-attribute" in each.labels]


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
        released = released_tree(LAST_RELEASE)
        for names in public, offered(released, released_manual(LAST_RELEASE)):
            faults += unlisted(breaking_changes(released, present, names))
            faults += unlisted([f"{path}: gone" for path in lost_paths(released, present, names)])
    else:
        print("SKIPPED: the API was not compared with the last release, which this checkout lacks. Run `git fetch --unshallow`.")
    for fault in dict.fromkeys(faults):
        print(fault)
    if faults:
        print(f"Compared with {LAST_RELEASE}: {ADVICE}")
    return 1 if faults else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except HistoryMissing as error:
        sys.exit(str(error))
