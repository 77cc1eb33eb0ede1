"""Encodes and decodes Kafka's messages. A reader or writer is built from the schema on first use of each message and version.

    message = reader("Metadata", "request", 12)(body)      → a record: message.topics[0].name
    writer("Metadata", "response", 12)(out, {"topics": [...]})

- A decoded record has the fields of all versions, with defaults for those that its version lacks. A writer takes mappings: it
  writes defaults for missing keys, and ignores fields that the version lacks. Other modules therefore need no version checks
  where only the shape differs.
- Every length is checked against the remaining bytes before anything is allocated. The total number of array items is limited
  too, because small items take far more memory once decoded. A violation raises FrameError.
- Record batches stay views of the input buffer.

Produce and Fetch are the hot path and have hand-written codecs (produce_codec.py and fetch_codec.py in streams/kafka), which
tests compare with this one.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from loggos.base.errors import FrameError, InternalError
from loggos.base.limits import KAFKA_FRAME_BYTES_MAX, KAFKA_ITEMS_MAX, KAFKA_STRING_BYTES_MAX
from loggos.protocols.kafka.schema import UUID_BYTES, Field, messages

Buffer = bytes | bytearray | memoryview
_LAYOUTS: Final = {
    "bool": struct.Struct(">?"),
    "int8": struct.Struct(">b"),
    "int16": struct.Struct(">h"),
    "uint16": struct.Struct(">H"),
    "int32": struct.Struct(">i"),
    "int64": struct.Struct(">q"),
    "float64": struct.Struct(">d"),
}
_INT16, _INT32 = _LAYOUTS["int16"], _LAYOUTS["int32"]


class Cursor:
    """A buffer with a read position. `items_left` is how many more array items may be decoded, which bounds memory use."""

    __slots__ = ("at", "data", "items_left")

    def __init__(self, data: Buffer, at: int = 0, items_left: int = KAFKA_ITEMS_MAX) -> None:
        self.data = data
        self.at = at
        self.items_left = items_left

    def take(self, size: int) -> Buffer:
        """Read the next `size` bytes. Raises FrameError if there are fewer."""
        start = self.at
        self.at = end = start + size
        if size < 0 or end > len(self.data):
            raise FrameError(f"cannot read {size} bytes at position {start} of a message of {len(self.data)} bytes")
        return self.data[start:end]

    def varint(self) -> int:
        """Read an unsigned varint of at most 5 bytes."""
        try:
            value = byte = self.data[self.at]
            self.at += 1
            shift = 0
            while byte >= 0x80:
                shift += 7
                if shift > 28:
                    raise FrameError("a varint is longer than 5 bytes")
                byte = self.data[self.at]
                self.at += 1
                value += (byte - 1) << shift  # the 1 is the continuation bit of the byte before
        except IndexError:
            raise FrameError(f"a message with {len(self.data)} bytes ends too soon") from None
        return value

    def skip_tags(self) -> None:
        """Skip the tagged fields that follow. There are usually none."""
        if self.at < len(self.data) and not self.data[self.at]:
            self.at += 1
            return
        for _ in range(self.tag_count()):
            self.varint()
            self.take(self.varint())

    def tag_count(self) -> int:
        """Read the number of tagged fields that follow. They count as array items, because skipping each takes time."""
        count = self.varint()
        if count:
            self.items_left -= count
            if self.items_left < 0:
                raise FrameError("a message has more tagged fields and array items than the limit allows")
        return count


Read = Callable[[Cursor], Any]
Write = Callable[[bytearray, Any], None]


def put_varint(out: bytearray, value: int) -> None:
    """Append an unsigned varint."""
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def after_tags(data: Buffer) -> Buffer:
    """Skip the tagged fields of a message header, and return the rest."""
    source = Cursor(data)
    source.skip_tags()
    return data[source.at :]


@cache
def reader(name: str, kind: str, version: int) -> Callable[[Buffer], Any]:
    """Return the function that decodes the body of a Kafka message, such as ("Metadata", "request", 12).

    That function ignores trailing bytes, and raises FrameError on bad input.
    """
    message = messages()[name, kind]
    assert version in message.versions, (name, kind, version)
    read = _record_reader(message.fields, version, version >= message.flexible_from)

    def whole(data: Buffer) -> Any:
        try:
            return read(Cursor(data))
        except (struct.error, IndexError):
            raise FrameError(f"a {name} {kind} of version {version} ends too soon") from None
        except UnicodeDecodeError as error:
            raise FrameError(f"a {name} {kind} has a string that is not valid UTF-8: {error.reason}") from None

    return whole


@cache
def writer(name: str, kind: str, version: int) -> Write:
    """Return the function that encodes the body of a Kafka message, such as ("Metadata", "response", 12), onto a bytearray."""
    message = messages()[name, kind]
    assert version in message.versions, (name, kind, version)
    return _record_writer(message.fields, version, version >= message.flexible_from)


# --- reading -------------------------------------------------------------------------------------------------------------


@cache
def _record_type(fields: tuple[Field, ...]) -> type[msgspec.Struct]:
    return msgspec.defstruct("Fields", [(field.name, Any, _default_value(field)) for field in fields], frozen=True)


def _default_value(field: Field) -> Any:
    is_record = field.kind == "{}" and not field.is_array and field.default is not None
    return _record_type(field.fields)() if is_record else field.default


def _record_reader(fields: tuple[Field, ...], version: int, is_flexible: bool) -> Read:
    kind = _record_type(fields)
    defaults = [_default_value(field) for field in fields]
    present = [(slot, field) for slot, field in enumerate(fields) if version in field.versions]
    steps = _reading_steps([(slot, field) for slot, field in present if field.tag is None], version, is_flexible)
    tagged = {field.tag: (slot, _field_reader(field, version, is_flexible)) for slot, field in present if field.tag is not None}

    def read(source: Cursor) -> Any:
        values = defaults.copy()
        for slots, step in steps:
            values[slots] = step(source)
        if is_flexible:
            for _ in range(source.tag_count()):
                tag = source.varint()
                size = source.varint()
                inner = Cursor(source.take(size), items_left=source.items_left)
                if tag in tagged:
                    slot, step = tagged[tag]
                    values[slot] = step(inner)
                    source.items_left = inner.items_left
        return kind(*values)

    return read


def _reading_steps(fields: Sequence[tuple[int, Field]], version: int, is_flexible: bool) -> list[tuple[int | slice, Read]]:
    """Return the readers of a record's fields, each with the slots that it fills. Adjacent numbers are read in one step."""
    steps: list[tuple[int | slice, Read]] = []
    codes = ""
    for slot, field in fields:
        if field.kind not in _LAYOUTS or field.is_array:
            steps.append((slot, _field_reader(field, version, is_flexible)))
            continue
        if steps and steps[-1][0] == slice(slot - len(codes), slot):
            steps.pop()
        else:
            codes = ""
        codes += _LAYOUTS[field.kind].format[1:]
        steps.append((slice(slot + 1 - len(codes), slot + 1), _numbers_reader(struct.Struct(f">{codes}"))))
    return steps


def _numbers_reader(layout: struct.Struct) -> Read:
    def read(source: Cursor) -> Any:
        at = source.at
        source.at = at + layout.size
        return layout.unpack_from(source.data, at)

    return read


def _field_reader(field: Field, version: int, is_flexible: bool) -> Read:
    may_be_null = field.null_from is not None and version >= field.null_from
    if field.kind == "{}":
        read = _record_reader(field.fields, version, is_flexible)
        if not field.is_array:
            return _nullable_record_reader(read) if may_be_null else read
    else:
        read = _plain_reader(field.kind, is_flexible, may_be_null and not field.is_array)
    return _array_reader(read, is_flexible, may_be_null) if field.is_array else read


def _nullable_record_reader(read: Read) -> Read:
    """Return a reader for a record that follows a signed byte, which is negative if the record is null."""
    return lambda source: read(source) if source.take(1)[0] < 0x80 else None


def _plain_reader(kind: str, is_flexible: bool, may_be_null: bool) -> Read:
    if kind in _LAYOUTS:
        size = _LAYOUTS[kind].size
        unpack = _LAYOUTS[kind].unpack_from

        def read_number(source: Cursor) -> Any:
            at = source.at
            source.at = at + size
            return unpack(source.data, at)[0]

        return read_number
    if kind == "uuid":
        return lambda source: bytes(source.take(UUID_BYTES))
    length = _length_reader(_INT16 if kind == "string" else _INT32, is_flexible)
    kinds: dict[str, Callable[[Buffer], Any]] = {"string": lambda data: str(data, "utf-8"), "bytes": bytes, "records": memoryview}
    convert = kinds[kind]
    size_max = KAFKA_STRING_BYTES_MAX if kind == "string" else KAFKA_FRAME_BYTES_MAX

    def read_sized(source: Cursor) -> Any:
        size = length(source)
        if size == -1 and may_be_null:
            return None
        if size > size_max:
            raise FrameError(f"a {kind} of {size} bytes; the limit is {size_max}")
        return convert(source.take(size))

    return read_sized


def _length_reader(layout: struct.Struct, is_flexible: bool) -> Callable[[Cursor], int]:
    """Return the function that reads the length prefix of a string, byte string or array. The length -1 means null."""
    if is_flexible:
        return lambda source: source.varint() - 1
    size = layout.size
    unpack = layout.unpack_from

    def read(source: Cursor) -> int:
        at = source.at
        source.at = at + size
        length: int = unpack(source.data, at)[0]
        return length

    return read


def _array_reader(item: Read, is_flexible: bool, may_be_null: bool) -> Read:
    length = _length_reader(_INT32, is_flexible)

    def read(source: Cursor) -> Any:
        count = length(source)
        if count == -1 and may_be_null:
            return None
        source.items_left -= count
        if not 0 <= count <= len(source.data) - source.at or source.items_left < 0:  # an item takes at least 1 byte
            raise FrameError(f"an array of {count} items exceeds the item limit or the {len(source.data) - source.at} bytes left")
        return [item(source) for _ in range(count)]

    return read


# --- writing -------------------------------------------------------------------------------------------------------------


def _record_writer(fields: Sequence[Field], version: int, is_flexible: bool) -> Write:
    present = [field for field in fields if version in field.versions]
    steps = [(field.name, field.default, _field_writer(field, version, is_flexible)) for field in present if field.tag is None]
    tagged = sorted(
        (field.tag, field.name, field.default, _field_writer(field, version, is_flexible))
        for field in present
        if field.tag is not None
    )

    def write(out: bytearray, record: Mapping[str, Any]) -> None:
        for name, default, step in steps:
            step(out, record.get(name, default))
        if not is_flexible:
            return
        tags = [
            (tag, step, record[name])
            for tag, name, default, step in tagged
            if _differs_from_default(record.get(name, default), default)
        ]
        put_varint(out, len(tags))
        for tag, step, value in tags:
            inner = bytearray()
            step(inner, value)
            put_varint(out, tag)
            put_varint(out, len(inner))
            out += inner

    return write


def _differs_from_default(value: Any, default: Any) -> bool:
    """Return whether a tagged field must be written. An omitted one has its default value."""
    are_both_empty = default == () and value is not None and not value  # an empty list or dict does not equal ()
    return value != default and not are_both_empty


def _field_writer(field: Field, version: int, is_flexible: bool) -> Write:
    may_be_null = field.null_from is not None and version >= field.null_from
    if field.kind == "{}":
        write = _record_writer(field.fields, version, is_flexible)
        if not field.is_array:
            return _nullable_writer(write) if may_be_null else lambda out, record: write(out, record or {})
    else:
        write = _plain_writer(field, is_flexible, may_be_null and not field.is_array)
    return _array_writer(field.name, write, is_flexible, may_be_null) if field.is_array else write


def _nullable_writer(write: Write) -> Write:
    def write_either(out: bytearray, record: Any) -> None:
        out.append(0xFF if record is None else 1)
        if record is not None:
            write(out, record)

    return write_either


def _plain_writer(field: Field, is_flexible: bool, may_be_null: bool) -> Write:
    if field.kind in _LAYOUTS:
        pack = _LAYOUTS[field.kind].pack

        def write_number(out: bytearray, value: Any) -> None:
            out += pack(value)

        return write_number
    if field.kind == "uuid":

        def write_uuid(out: bytearray, value: bytes) -> None:
            assert len(value) == UUID_BYTES
            out += value

        return write_uuid
    length = _length_writer(_INT16 if field.kind == "string" else _INT32, is_flexible)

    def write_sized(out: bytearray, value: Any) -> None:
        if value is None:
            _check_nullable(field.name, may_be_null)
            length(out, -1)
            return
        data = value.encode() if isinstance(value, str) else value
        length(out, len(data))
        out += data

    return write_sized


def _check_nullable(name: str, may_be_null: bool) -> None:
    if not may_be_null:
        raise InternalError(f"{name} cannot be null in this version of the message")


def _length_writer(layout: struct.Struct, is_flexible: bool) -> Callable[[bytearray, int], None]:
    if is_flexible:
        return lambda out, length: put_varint(out, length + 1)
    pack = layout.pack

    def write(out: bytearray, length: int) -> None:
        out += pack(length)

    return write


def _array_writer(name: str, item: Write, is_flexible: bool, may_be_null: bool) -> Write:
    length = _length_writer(_INT32, is_flexible)

    def write(out: bytearray, values: Sequence[Any] | None) -> None:
        if values is None:
            _check_nullable(name, may_be_null)
            length(out, -1)
            return
        length(out, len(values))
        for value in values:
            item(out, value)

    return write
