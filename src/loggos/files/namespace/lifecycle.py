"""The stored form of S3's tags and lifecycle rules, and the time at which a rule expires an object or a multipart upload."""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

import msgspec

from loggos.files.commands import Caller
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.inodes import File, Inode

DAY_MS: Final = 86_400_000
_ESCAPES: Final = {ord(character): f"%{ord(character):X}" for character in "%&+="}

Tags = tuple[tuple[str, str], ...]


def encode_tags(tags: Tags) -> str:
    """Return tags as a URL's query. Only its separators are escaped, to save space."""
    return "&".join([f"{key.translate(_ESCAPES)}={value.translate(_ESCAPES)}" for key, value in tags])


def decode_tags(query: str) -> Tags:
    """Return the tags in a URL's query."""
    return tuple(parse_qsl(query, keep_blank_values=True))


def tags_in(headers: stored.Headers) -> Tags:
    """Return the tags among an object's stored headers."""
    return decode_tags(dict(headers).get(stored.TAGS_HEADER, ""))


class Rule(NamedTuple):
    """An enabled lifecycle rule. It applies to the objects that match its `prefix`, its `tags` and its bounds of the size."""

    id: str
    prefix: str = ""
    days: int | None = None  # An object expires this many days after it was written.
    date_ms: int | None = None  # All matching objects expire at this Unix time.
    abort_days: int | None = None  # An unfinished multipart upload is aborted this many days after it began.
    tags: Tags = ()
    larger_than: int | None = None  # Both bounds are in bytes, and exclusive.
    smaller_than: int | None = None

    @property
    def expires_objects(self) -> bool:
        """Whether the rule deletes objects."""
        return self.days is not None or self.date_ms is not None

    def selects(self, node: Inode) -> bool:
        """Return whether an object has the size and the tags that the rule requires."""
        size = node.length if isinstance(node, File) else 0
        fits = (self.larger_than is None or size > self.larger_than) and (self.smaller_than is None or size < self.smaller_than)
        return fits and (not self.tags or set(self.tags).issubset(tags_in(stored.metadata_of(node).headers)))


class Expiry(NamedTuple):
    """When an object expires, and by which rule."""

    due_ms: int
    rule: str


class Lifecycle(NamedTuple):
    """A bucket's enabled rules, which delete with the permissions of the user `by`.

    `xml` and `minimum_size` keep the request's document and its header x-amz-transition-default-minimum-object-size. They have
    no effect, but clients read them back.
    """

    by: Caller
    rules: tuple[Rule, ...] = ()
    xml: str = ""
    minimum_size: str = ""

    def expiry(self, key: str, node: Inode, day_ms: int = DAY_MS) -> Expiry | None:
        """Return the earliest expiry of an object, or None if no rule expires it."""
        # Restoring an object from a backup restarts its age.
        since_ms = max(node.modified_ms, int(stored.xattr(node, stored.RESTORED) or 0))
        expiries = []
        for rule in self.rules:
            if key.startswith(rule.prefix) and rule.expires_objects and rule.selects(node):
                due_ms = _midnight_after(since_ms, rule.days, day_ms) if rule.days else rule.date_ms
                expiries.append(Expiry(due_ms or 0, rule.id))
        return min(expiries, default=None)

    def aborts(self, key: str, started_ms: int, now_ms: int, day_ms: int) -> bool:
        """Return whether a rule has expired a multipart upload."""
        days = [rule.abort_days for rule in self.rules if rule.abort_days and key.startswith(rule.prefix)]
        return bool(days) and _midnight_after(started_ms, min(days), day_ms) <= now_ms

    def prefixes(self) -> list[str]:
        """Return the fewest prefixes that cover all objects which can expire, in order."""
        covering: list[str] = []
        for prefix in sorted([rule.prefix for rule in self.rules if rule.expires_objects]):
            if not covering or not prefix.startswith(covering[-1]):
                covering.append(prefix)
        return covering


def _midnight_after(since_ms: int, days: int, day_ms: int) -> int:
    """Return the first midnight in UTC after `days` days have passed, which is how S3 rounds."""
    return (since_ms // day_ms + days + 1) * day_ms


@lru_cache(64)
def decode_lifecycle(encoded: bytes) -> Lifecycle:
    """Decode a bucket's setting, which is empty if it has no rules. Raises msgspec.DecodeError."""
    return msgspec.msgpack.decode(encoded, type=Lifecycle) if encoded else Lifecycle(Caller(""))
