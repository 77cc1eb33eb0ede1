"""Decides which records `__consumer_offsets` lacks, by comparing it with the tables of groups. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from loggos.streams.groups.table_rows import GroupType, OffsetKey
from loggos.streams.offsets_topic.records import RecordKey, decode_key, encode_group, encode_key, encode_offset, fingerprint
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.table_rows import TopicId

KeyValue = tuple[bytes, bytes | None]


class GroupChanges:
    """Watches the tables of groups until `close` is called, and remembers the topic's last value of each key."""

    def __init__(self, machine: StreamsMachine) -> None:
        self._tables = machine.groups
        self._topics = machine.topics
        self._changed_offsets = self._tables.offsets.watch()
        self._changed_groups = self._tables.groups.watch()
        self._changed_members = self._tables.members.watch()
        self._changed_topics = self._topics.topics.watch()
        self._names: dict[TopicId, str] = {}
        self._published: dict[RecordKey, bytes] = {}
        self.must_compare_all = True

    def close(self) -> None:
        """Stop watching the tables."""
        self._tables.offsets.unwatch(self._changed_offsets)
        self._tables.groups.unwatch(self._changed_groups)
        self._tables.members.unwatch(self._changed_members)
        self._topics.topics.unwatch(self._changed_topics)

    @property
    def is_pending(self) -> bool:
        """Whether the tables may have changed since the last `take`."""
        changed = self._changed_offsets or self._changed_groups or self._changed_members or self._changed_topics
        return self.must_compare_all or bool(changed)

    def replay(self, key: bytes, value: bytes | None) -> None:
        """Take note of a record that is already in the topic."""
        self._remember(decode_key(key), value)

    def take(self, clock_offset_ms: int) -> Iterator[KeyValue | None]:
        """Yield the record of each key that may have changed, or None if it needs none. The caller must append them all.

        The tables may change between two steps. `clock_offset_ms` is the wall-clock time minus the cluster time.
        """
        self._note_topics()
        commits = list(self._changed_offsets)
        groups = dict.fromkeys([*self._changed_groups, *(group for group, _ in self._changed_members)])
        for changed in (self._changed_offsets, self._changed_groups, self._changed_members):
            changed.clear()
        others = chain(map(RecordKey, groups), self._all_keys() if self.must_compare_all else ())
        self.must_compare_all = False
        for key in map(self._record_key, commits):
            yield None if key is None else self._record(key, clock_offset_ms, is_commit=True)
        for key in others:
            yield None if key is None else self._record(key, clock_offset_ms, is_commit=False)

    def _note_topics(self) -> None:
        """Look for deleted and renamed topics, whose records are outdated although the rows of their offsets are unchanged."""
        for topic_id in self._changed_topics:
            topic = self._topics.topics.get(topic_id)
            if topic_id in self._names and (topic is None or topic.name != self._names[topic_id]):
                del self._names[topic_id]
                self.must_compare_all = True
        self._changed_topics.clear()

    def _all_keys(self) -> Iterator[RecordKey | None]:
        yield from list(self._published)
        yield from (RecordKey(group.name) for group in self._tables.groups.walk())
        yield from (self._record_key(row.key) for row in self._tables.offsets.walk())

    def _record_key(self, key: OffsetKey) -> RecordKey | None:
        group, topic_id, partition = key
        topic = self._topics.topics.get(topic_id)
        return None if topic is None else RecordKey(group, topic.name, partition)

    def _record(self, key: RecordKey, clock_offset_ms: int, *, is_commit: bool) -> KeyValue | None:
        if key.topic:
            value = self._offset_value(key, clock_offset_ms)
        else:
            group = self._tables.groups.get(key.group)
            if group is None or group.kind is not GroupType.CLASSIC:
                value = None
            elif group.leader and not group.is_assigned:
                return None  # as in Kafka, a generation is published with its assignment
            else:
                value = encode_group(group, self._tables.members_in(key.group))
        has_changed = self._remember(key, value)
        # A commit of the same offset is published too: it shows a monitor that the consumer is alive.
        return (encode_key(key), value) if has_changed or (is_commit and value is not None) else None

    def _offset_value(self, key: RecordKey, clock_offset_ms: int) -> bytes | None:
        topic = self._topics.named(key.topic)
        row = None if topic is None else self._tables.offsets.get((key.group, topic.id, key.partition))
        if row is None:
            return None
        self._names.setdefault(row.topic, key.topic)
        return encode_offset(row, row.committed_ms + clock_offset_ms)

    def _remember(self, key: RecordKey, value: bytes | None) -> bool:
        """Store a key's last value, and return whether it differs from the previous one."""
        previous = self._published.pop(key, None)
        current = fingerprint(key, value)
        if current is not None:
            self._published[key] = current
        return current != previous
