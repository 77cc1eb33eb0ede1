"""Reads and writes the XML documents of S3. A request's document has bounded size and depth, and no DTD."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from loggos.files.http import HttpResponse
from loggos.files.s3.body import Body
from loggos.files.s3.errors import S3Error
from loggos.files.s3.unsupported import not_implemented

BYTES_MAX: Final = 4 << 20  # 10,000 parts with checksums take about 2 MB.
_ELEMENTS_MAX: Final = 50_000  # A part has 4.
_DEPTH_MAX: Final = 6  # as deep as a lifecycle rule's tags
_SLICE_BYTES: Final = 64 << 10  # parsed before yielding to the event loop
_SPECIAL: Final = re.compile("[&<>\x00-\x1f\ufffe\uffff]")
_ENTITIES: Final = {"&": "&amp;", "<": "&lt;", ">": "&gt;"}

Value = str | int | None


def escape(value: str | int) -> str:
    """Return a value as the text of an element."""
    if isinstance(value, str):
        return _SPECIAL.sub(lambda found: _ENTITIES.get(found[0]) or f"&#{ord(found[0])};", value)
    return str(value).lower()


def fields(**values: Value) -> str:
    """Return one element for each value that is not None."""
    return "".join([f"<{name}>{escape(value)}</{name}>" for name, value in values.items() if value is not None])


def element(name: str, /, *children: str, **values: Value) -> str:
    """Return an element that holds the values, and then `children`, which are XML already."""
    return f"<{name}>{fields(**values)}{''.join(children)}</{name}>"


def document(name: str, /, *children: str, **values: Value) -> HttpResponse:
    """Return a response whose body is this element."""
    namespace = "" if name in ("Error", "PostResponse") else ' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'
    text = f'<?xml version="1.0" encoding="UTF-8"?>\n<{name}{namespace}>{fields(**values)}{"".join(children)}</{name}>'
    return HttpResponse(200, [text.encode(errors="replace")], "application/xml")


def owner(user: str, name: str = "Owner") -> str:
    """Return the element that names a user."""
    return element(name, ID=user, DisplayName=user)


def checksum(algorithm: str, value: str) -> str:
    """Return the element of a checksum, or "" if there is none."""
    return fields(**{f"Checksum{algorithm}": value}) if algorithm and value else ""


def page_of_parts(after: int, limit: int, numbers: Sequence[int], is_truncated: bool) -> str:
    """Return the elements by which a client pages through parts."""
    last = max(numbers, default=after)
    return fields(PartNumberMarker=after, NextPartNumberMarker=last, MaxParts=limit, IsTruncated=is_truncated)


def timestamp(time_ms: int) -> str:
    """Return a time for a document. It has whole seconds, because clients compare it with Last-Modified."""
    return _timestamp(time_ms // 1000)


@lru_cache(256)
def _timestamp(time_s: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(time_s))


def malformed(reason: str) -> S3Error:
    """Return the error for an invalid document."""
    return S3Error(400, "MalformedXML", f"The XML in the request's body is invalid: {reason}")


class _BoundedBuilder:
    def __init__(self, levels: Sequence[Collection[str]]) -> None:
        self.tree = TreeBuilder()
        self.unknown = ""
        self._places = {(name, depth) for depth, names in enumerate(levels, 2) for name in names}
        self._names = {name for name, _ in self._places}
        self._depth = self._count = 0

    def start(self, name: str, attributes: object) -> None:
        self._depth += 1
        self._count += 1
        if self._depth > _DEPTH_MAX or self._count > _ELEMENTS_MAX:
            raise malformed(f"it has more than {_DEPTH_MAX} levels or {_ELEMENTS_MAX} elements")
        name = name.rpartition(":")[2]
        if self._depth > 1 and name not in self._names:
            self.unknown = name
        elif self._depth > 1 and (name, self._depth) not in self._places:
            raise malformed(f"the element {name} is at the wrong level")
        self.tree.start(name, {})

    def end(self, name: str) -> None:
        self._depth -= 1
        self.tree.end(name.rpartition(":")[2])

    def doctype(self, *declaration: object) -> None:
        raise malformed("remove its DOCTYPE")


async def read(body: Body, root: str, *levels: Collection[str], bytes_max: int = BYTES_MAX) -> Element:
    """Parse a body whose root element is `root`. An empty body counts as an empty root.

    Raises S3Error if the document is invalid, too large, or has an element that is not named in `levels`, which
    start with the root's children.
    """
    builder = _BoundedBuilder(levels)
    parser = _parser(builder)
    total = 0
    size = _SLICE_BYTES
    while size == _SLICE_BYTES:
        chunks, size = await body.take(_SLICE_BYTES)
        total += size
        if max(total, body.content_length or 0) > bytes_max:
            raise S3Error(400, "MaxMessageLengthExceeded", f"The XML is longer than {bytes_max} bytes: send fewer entries")
        if not total:
            return Element(root)
        _feed(parser, b"".join(chunks), is_last=size < _SLICE_BYTES)
        await asyncio.sleep(0)
    return _finish(builder, root)


def parse(text: bytes, root: str, *levels: Collection[str]) -> Element:
    """Parse a short document that is not a request's body, as `read` does."""
    builder = _BoundedBuilder(levels)
    _feed(_parser(builder), text, is_last=True)
    return _finish(builder, root)


def _parser(builder: _BoundedBuilder) -> expat.XMLParserType:
    parser = expat.ParserCreate("UTF-8")
    parser.buffer_text = True
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.tree.data
    parser.StartDoctypeDeclHandler = builder.doctype
    return parser


def _feed(parser: expat.XMLParserType, text: bytes, is_last: bool) -> None:
    try:
        parser.Parse(text, is_last)
    except expat.ExpatError as error:
        raise malformed(str(error)) from None


def _finish(builder: _BoundedBuilder, root: str) -> Element:
    parsed = builder.tree.close()
    if parsed.tag != root:
        raise malformed(f"its root must be {root}")
    if builder.unknown:
        raise not_implemented(f"The element {builder.unknown:.64} of {root}")
    return parsed
