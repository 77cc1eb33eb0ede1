"""Reads a whole fleet file, and checks what concerns several of its tables. Nothing here contacts a cluster."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.fleet_file import workload
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import (
    CPU_MILLI_MAX,
    MEMORY_MIB_MAX,
    parse_cpu,
    parse_memory,
    parse_name,
    parse_text,
    shown,
    suggestion,
)
from loggos.fleet.workloads import PROXY, Amounts, QueueSpec, WorkloadSpec
from loggos.lib.tabular.text import decode_text, describe_error

FILE_NAME: Final = "fleet.toml"  # what is read when a folder is given
FILE_BYTES_MAX: Final = 256 << 10  # all of its specifications go into one entry of the log
QUEUE_KEYS: Final = ("weight", "guaranteed", "limit", "parent")
WEIGHT_MAX: Final = 1_000_000
QUOTA_NODES_MAX: Final = 1_000  # the largest quota of a queue, in machines of the largest size

_TOML_PLACE: Final = re.compile(r"(.*) \(at (?:line (\d+), column \d+|end of document)\)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Source:
    """What must be uploaded for a workload: a folder, an OCI image archive, or neither."""

    folder: Path | None = None
    image: Path | None = None


@dataclass(frozen=True, slots=True)
class FleetFile:
    """The content of a fleet file. The specifications have no `code` or `image` until their `sources` are uploaded."""

    path: Path
    specs: tuple[WorkloadSpec, ...]
    queues: tuple[QueueSpec, ...]
    sources: Mapping[str, Source]  # by workload
    sections: Mapping[str, Section] = field(repr=False)  # by workload
    root: Section = field(repr=False)

    def locate(self, workload: str, key: str = "") -> str:
        """Return "file:line" of a workload's key, which may be in [defaults], or of its table if the key is not set."""
        return self.sections[workload].locate(key) if workload in self.sections else str(self.path)

    def locate_queue(self, queue: str, key: str = "") -> str:
        """Return "file:line" of a queue's key, or of its table if the key is not set."""
        return self.root.table("queue").table(queue).locate(key)

    def error(self, workload: str, key: str, reason: str) -> InputError:
        """Return an error about a workload's key, in the form of the reader's own."""
        return self.sections[workload].error(key, reason)


def read_fleet_file(path: Path, policies: Collection[str] = ()) -> FleetFile:
    """Read a fleet file, or the fleet.toml in a folder. `policies` are the valid balancing policies, if they are to be checked.

    Raises InputError with the file, the line and the reason.
    """
    try:
        path = path / FILE_NAME if path.is_dir() else path
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InputError(f"{path} cannot be read: {describe_error(error)}; check the path and its permissions") from error
    if len(raw) > FILE_BYTES_MAX:
        raise InputError(f"{path} is larger than {FILE_BYTES_MAX >> 10} KiB: split it into several fleet files")
    return parse_fleet_file(decode_text(raw, str(path)), path, policies)


def parse_fleet_file(text: str, path: Path, policies: Collection[str] = ()) -> FleetFile:
    """Parse the text of the fleet file at `path`, against whose folder `code` and `image` are resolved. Raises InputError."""
    root = _parse_toml(text, str(path))
    root.check_keys(("service", "task", "queue", PROXY, "defaults"))
    defaults = root.table("defaults")
    workload.check_defaults(defaults)
    sections: dict[str, Section] = {}
    sources: dict[str, Source] = {}
    specs: list[WorkloadSpec] = []
    for kind, read in (("service", workload.read_service), ("task", workload.read_task)):
        for name, section in _named_tables(root.table(kind), defaults).items():
            if name == PROXY or name in sections:
                owner = "the built-in proxy" if name == PROXY else "a service"
                raise section.error("", f"the name belongs to {owner}: use another")
            specs.append(read(name, section))
            sections[name] = section
            sources[name] = _read_source(section, path.absolute().parent)
    if PROXY in root:
        sections[PROXY] = root.table(PROXY)
        sources[PROXY] = Source()
        specs.append(workload.read_proxy(sections[PROXY]))
    queues = _read_queues(_named_tables(root.table("queue"), None))
    if not specs and not queues:
        raise InputError(f"{path} describes nothing: add a [service.NAME] or a [task.NAME] with a command")
    file = FleetFile(path, tuple(specs), queues, sources, sections, root)
    _check_routes(file, policies)
    return file


def _parse_toml(text: str, file: str) -> Section:
    try:
        return Section(file, text, (), tomllib.loads(text))
    except RecursionError:
        raise InputError(f"{file}: not valid TOML: its values are nested too deeply") from None
    except ValueError as error:  # TOMLDecodeError, or a number with thousands of digits
        found = _TOML_PLACE.fullmatch(str(error))
        if found is None:
            raise InputError(f"{file}: not valid TOML: {error}") from None
    lines = text.rstrip("\n").split("\n")
    number = min(int(found[2] or len(lines)), len(lines))
    line = lines[number - 1]
    hint = ""
    if re.search("[\u2018\u2019\u201c\u201d\u201e\u00a0\u200b]", line):
        hint = "; replace the line's typographic quotes or spaces by plain ones"
    elif re.search(r"=\s*(?!true|false)[\d.]*[A-Za-z/]", line):
        hint = '; text needs quotes, as in memory = "256MiB"'
    raise InputError(f"{file}:{number}: not valid TOML: {found[1][0].lower()}{found[1][1:]}{hint}")


def _named_tables(parent: Section, defaults: Section | None) -> dict[str, Section]:
    for name, value in parent.values.items():
        if not isinstance(value, dict):
            raise parent.error(name, f"the table has no name: write [{parent.path[0]}.NAME] above its keys")
        try:
            parse_name(name)
        except InputError as error:
            raise parent.error(name, str(error)) from None
    return {name: parent.table(name, defaults) for name in parent.values}


def _read_source(section: Section, base: Path) -> Source:
    """Return a workload's folder or image. Its own key takes precedence over the other one in [defaults]."""
    owner = section if "code" in section.values or "image" in section.values else section.defaults or section
    if "image" not in owner.values:
        if "command" not in section:
            raise section.error("", 'the key command is missing: add one, such as command = "python app.py"')
        return owner.get("code", lambda value: Source(folder=_parse_folder(base, value)), Source(folder=base))
    if owner.values.get("code", False) is not False:
        raise owner.error("code", "contradicts image, which brings its own files: keep one of them")
    return Source(image=base / owner.get("image", parse_text, ""))


def _parse_folder(base: Path, value: object) -> Path | None:
    if value is False:
        return None
    if not isinstance(value, str):
        raise InputError(f'{shown(value)} is not a folder: write a path such as ".", or false to upload nothing')
    return base / parse_text(value)


def _read_queues(sections: Mapping[str, Section]) -> tuple[QueueSpec, ...]:
    queues = {name: _read_queue(name, section) for name, section in sections.items()}
    for name, queue in queues.items():
        ancestor = queue.parent
        for _ in queues:
            if ancestor == name:
                raise sections[name].error("parent", "the queue would be inside itself: remove one parent")
            ancestor = queues[ancestor].parent if ancestor in queues else ""
    return tuple(queues.values())


def _read_queue(name: str, section: Section) -> QueueSpec:
    section.check_keys(QUEUE_KEYS)
    guaranteed = _read_amounts(section.table("guaranteed"))
    limit = _read_amounts(section.table("limit"))
    if any(amount > dict(limit).get(resource, amount) for resource, amount in guaranteed):
        raise section.error("guaranteed", "is more than the queue's limit: lower it, or raise limit")
    return QueueSpec(name, section.integer("weight", 1, WEIGHT_MAX, 1), guaranteed, limit, section.get("parent", parse_name, ""))


def _read_amounts(section: Section) -> Amounts:
    section.check_keys(("cpu", "memory", "gpus"))
    amounts = (
        ("cpu", "cpu_milli", section.get("cpu", partial(parse_cpu, milli_max=CPU_MILLI_MAX * QUOTA_NODES_MAX), 0)),
        ("gpus", "gpu_milli", section.integer("gpus", 0, WEIGHT_MAX, 0) * 1_000),
        ("memory", "memory_mib", section.get("memory", partial(parse_memory, mib_max=MEMORY_MIB_MAX * QUOTA_NODES_MAX), 0)),
    )
    return tuple((resource, amount) for key, resource, amount in amounts if key in section)


def _check_routes(file: FleetFile, policies: Collection[str]) -> None:
    owners: dict[str, str] = {}
    for spec in file.specs:
        for route in spec.routes:
            if owners.setdefault(route, spec.name) != spec.name:
                raise file.error(spec.name, "route", f"{route} is already routed to {owners[route]}: a host has one service")
        if spec.policy and policies and spec.policy not in policies:
            hint = suggestion(spec.policy, policies, f"use one of {', '.join(policies)}")
            raise file.error(spec.name, "policy", f"{shown(spec.policy)} is not a balancing policy: {hint}")
