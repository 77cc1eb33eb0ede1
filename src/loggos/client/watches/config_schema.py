"""JSON objects in the tree as the user's own types: a dict, a dataclass, a msgspec.Struct, a TypedDict.

Rules: values are checked strictly (a number in quotes is no number), against everything that the type says (also `Meta(ge=1)` and
`__post_init__`); a key that the type does not know is left alone: another release of the program may have written it.
Must not know: where the objects lie.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Generic, TypeVar, cast

import msgspec
from msgspec.inspect import DataclassType, DictType, StructType, TypedDictType, type_info

from loggos.base.errors import ClientError

T = TypeVar("T")


class ShapeError(ClientError):
    """A value does not fit its type; the message names the key."""


class ConfigSchema(Generic[T]):
    """How a JSON object and a value of `kind` become each other."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.name = str(getattr(kind, "__name__", kind))
        info = _object_type(kind)
        self._is_mapping = isinstance(info, DictType | TypedDictType)
        fields = () if isinstance(info, DictType) else info.fields
        self._keys = {field.name: field.encode_name for field in fields}  # attribute -> key in the JSON object
        self._any_key = isinstance(info, DictType)

    def read(self, data: bytes) -> T:
        """A stored object as the user's type. ShapeError says which key is wrong."""
        try:
            value: T = msgspec.convert(self.raw(data), self.kind, str_keys=True)
        except msgspec.ValidationError as error:
            raise ShapeError(_describe_error(error)) from error
        return cast(T, MappingProxyType(value)) if isinstance(value, dict) else value

    def raw(self, data: bytes) -> dict[str, Any]:
        """The stored object with all its keys."""
        try:
            stored = msgspec.json.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ShapeError(f"it is not JSON ({error})") from error
        if not isinstance(stored, dict):
            raise ShapeError(f"it is no JSON object but {data[:40]!r}")
        return stored

    def items(self, value: T) -> Mapping[str, Any]:
        """What the value holds, by name."""
        if self._is_mapping:
            assert isinstance(value, Mapping)
            return value
        return {name: getattr(value, name) for name in self._keys}

    def updated(self, raw: dict[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
        """The stored object with some settings changed. ShapeError: the type has no such setting."""
        return raw | {self._key(name): value for name, value in changes.items()}

    def without(self, raw: dict[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
        """The stored object without some settings, which then have their defaults."""
        gone = [self._key(name) for name in names]
        return {key: value for key, value in raw.items() if key not in gone}

    def replaced(self, raw: dict[str, Any], value: T) -> dict[str, Any]:
        """The stored object with all settings those of `value`; what the type does not know stays."""
        if self._any_key:
            assert isinstance(value, Mapping)
            return dict(value)
        known = self._keys.values()
        whole: dict[str, Any] = msgspec.to_builtins(dict(value) if isinstance(value, Mapping) else value, str_keys=True)
        return {key: old for key, old in raw.items() if key not in known} | whole

    def write(self, raw: dict[str, Any]) -> bytes:
        """The object as it is stored, for people to read. ShapeError: JSON has no such value, or the type refuses it."""
        try:
            data = msgspec.json.format(msgspec.json.encode(raw), indent=2)
        except (TypeError, ValueError) as error:
            raise ShapeError(f"JSON cannot hold it ({error})") from error
        self.read(data)
        return data

    def _key(self, name: str) -> str:
        if self._any_key:
            return name
        if name not in self._keys:
            near = difflib.get_close_matches(name, self._keys, 1) or list(self._keys)
            raise ShapeError(f"there is no {name!r}; there is {', '.join(near)}")
        return self._keys[name]


def _object_type(kind: Any) -> StructType | DataclassType | TypedDictType | DictType:
    try:
        info = type_info(kind)
    except TypeError:
        info = None
    if isinstance(info, StructType | DataclassType | TypedDictType | DictType):
        return info
    raise ClientError(f"{kind!r} is no type for a JSON object: give a dataclass, a msgspec.Struct, a TypedDict or dict[str, …]")


def _describe_error(error: msgspec.ValidationError) -> str:
    """msgspec says "Expected `int`, got `str` - at `$.limit`"."""
    what, _, where = str(error).partition(" - at `$")
    what = what[:1].lower() + what[1:].replace("`", "")
    return f"{where.strip('.`')}: {what}" if where else what
