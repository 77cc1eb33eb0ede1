"""The declaration of one key of a fleet file. keys.py and the managed services' tables have the keys.

A `Key` says how the key is read into a WorkloadSpec, which feature level it needs, how `loggos fleet show` prints it, what an
export to Kubernetes says about it, and which temporary tasks inherit it.

The reasons are in docs/decisions/fleet.md.

The state machine must not import the keys, because their parsers look at the machine, for example for its time zones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from enum import Enum
from functools import reduce
from typing import Any, Final

from msgspec.structs import replace

from loggos.fleet.fleet_file.section import Section
from loggos.fleet.specs.workloads import WorkloadSpec

# A template for the field's value, which gives "" for a zero value; or a function, which returns None to leave its label out.
Words = str | Callable[[WorkloadSpec], str | None]
PAIR: Final = "{0[0]} = {0[1]}"  # a template for the items of Pairs


class Heir(Enum):
    """A temporary task that is made from a workload. A spare also gets all that a session gets."""

    SESSION = "session"
    SPARE = "spare"


@dataclass(frozen=True, slots=True, eq=False)
class Key:
    """A key, and all that follows from it. One without `parse` and `read` is read by the function that reads its table."""

    name: str
    field: str = ""  # of WorkloadSpec, or a path such as "timing.stop_ms"
    parse: Callable[[object], object] | None = None  # from what is written to the field's value; raises InputError
    _: KW_ONLY
    default: object = None  # the field's value if the key is not set; None leaves it as it is
    # In the place of `parse`, for a key that depends on others. It returns the field's value, or a dict with several fields.
    read: Callable[[Section, WorkloadSpec], object] | None = None
    level: int = 0  # the feature level that added the field, if that is above SPEC_LEVEL
    further_fields: Mapping[str, int] | None = None  # that it also sets, each with its `level`
    level_of_value: Callable[[WorkloadSpec], int] | None = None  # if only some values need a later level than their field
    shown: str | Mapping[str, Words] = ""  # its label in `fleet show`, or words by label. Keys with one label share a line
    after: str = "port"  # the label that its lines follow, unless api/settings.py places them
    export: str = ""  # what to do on Kubernetes, if it is not exported
    heir: Heir | None = None

    @property
    def fields(self) -> dict[str, int]:
        """The paths of the fields that it sets, each with its `level`."""
        fields = {self.field: self.level} if self.field else {}
        return fields | dict(self.further_fields or {})

    def read_into(self, spec: WorkloadSpec, section: Section) -> WorkloadSpec:
        """Return the specification with this key's fields. Raises InputError."""
        if self.read:
            value = self.read(section, spec)
        elif self.parse:
            value = section.get(self.name, self.parse, self.default)
        else:
            return spec
        values = value if isinstance(value, dict) else {self.field: value}
        for field, field_value in values.items():
            if field_value is not None:
                spec = _with_field(spec, field, field_value)
        return spec

    def inherit(self, task: WorkloadSpec, spec: WorkloadSpec) -> WorkloadSpec:
        """Return `task` with the values that this key has in `spec`."""
        for field in self.fields:
            task = _with_field(task, field, _field(spec, field))
        return task

    def lines(self, spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield its labels, each with its value in words."""
        if not self.shown:
            return
        shown = {self.shown: "{}"} if isinstance(self.shown, str) else self.shown
        for label, words in shown.items():
            text = self._filled(words, spec) if isinstance(words, str) else words(spec)
            if text is not None:
                yield label, text

    def _filled(self, template: str, spec: WorkloadSpec) -> str:
        if not (value := _field(spec, self.field)):
            return ""
        if isinstance(value, tuple):
            return ", ".join(map(template.format, value))
        if value is True:
            return template.format("yes")
        return template.format(seconds(value) if self.field.endswith("_ms") else value)


def _field(spec: WorkloadSpec, path: str) -> Any:
    return reduce(getattr, path.split("."), spec)


def _with_field(record: Any, path: str, value: object) -> Any:
    """Return a copy of `record` in which the field at a dotted `path` has this value."""
    field, _, rest = path.partition(".")
    return replace(record, **{field: _with_field(getattr(record, field), rest, value) if rest else value})


def seconds(ms: int) -> str:
    """Return a duration in words, or "" for 0."""
    return f"{ms / 1000:g} s" if ms else ""


def key_table(*keys: Key) -> dict[str, Key]:
    """Return the keys of a table by name, in the order in which an error lists them."""
    return {key.name: key for key in keys}


def pick(table: Mapping[str, Key], *names: str) -> list[Key]:
    """Return these keys of a table."""
    return [table[name] for name in names]


def in_order(table: Mapping[str, Key], first: Sequence[str]) -> list[Key]:
    """Return all keys of a table, beginning with those of `first` that it has."""
    return [table[name] for name in dict.fromkeys((*first, *table)) if name in table]


def read_keys(spec: WorkloadSpec, section: Section, keys: Iterable[Key]) -> WorkloadSpec:
    """Return the specification with the fields of these keys. Raises InputError for the first that is wrong."""
    for key in keys:
        spec = key.read_into(spec, section)
    return spec
