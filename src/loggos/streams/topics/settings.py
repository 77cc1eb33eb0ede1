"""Topic settings: the type, default, allowed values and description of each. This module does no I/O.

    settings = settings_of(topic.settings)        the topic's overrides, and the defaults for everything else
    settings.retention_ms                         Kafka's name, with underscores for its dots

Names, types and ranges are those of Apache Kafka 4, so that its tools and files work unchanged. A few have no effect here: they
are accepted, stored and shown, and their description says so. Tiered storage cannot be enabled.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields
from functools import lru_cache
from typing import Any, Final, NamedTuple

from loggos.protocols.kafka.topic_config import COMPACT, CREATE_TIME, DELETE, FOREVER, LOG_APPEND_TIME
from loggos.streams.topics.records import Setting

INT_MAX: Final = (1 << 31) - 1
SYNCED, REPLICATED = "synced", "replicated"  # loggos.durability
SAMPLED, FULL = "sampled", "full"  # loggos.record.validation
GZIP_DEFAULT: Final = -1  # compression.gzip.level
PRODUCER, UNCOMPRESSED = "producer", "uncompressed"  # compression.type


class InvalidSettingError(Exception):
    """A setting is unknown or has an invalid value. The message names the setting, the value and what is allowed."""


class Range(NamedTuple):
    """The numbers from `low` to `high`, inclusive."""

    low: float
    high: float


def _number(default: Any, text: str, low: float = 0, high: float = FOREVER) -> Any:
    return field(default=default, metadata={"text": text, "allowed": Range(low, high)})


def _choice(default: Any, text: str, *allowed: str) -> Any:
    return field(default=default, metadata={"text": text, "allowed": allowed})


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSettings:
    """The effective settings of one topic."""

    cleanup_policy: tuple[str, ...] = _choice(
        (DELETE,),
        "What becomes of old records: delete them by age and size, keep the newest of each key, or both.",
        DELETE,
        COMPACT,
    )
    compression_gzip_level: int = _number(
        GZIP_DEFAULT, "The level, 1 to 9, at which brokers compress with compression.type=gzip; -1: gzip's default.", -1, 9
    )
    compression_lz4_level: int = _number(9, "No effect: brokers use LZ4's fast mode, as Kafka does at level 9.", 1, 17)
    compression_type: str = _choice(
        PRODUCER,
        "How batches are compressed: as by their producer, or anew by brokers, which takes time and loggos[streams].",
        *(PRODUCER, UNCOMPRESSED, "gzip", "snappy", "lz4", "zstd"),
    )
    compression_zstd_level: int = _number(3, "The level at which brokers compress with compression.type=zstd.", -131_072, 22)
    delete_retention_ms: int = _number(86_400_000, "How long a compacted topic keeps the mark that a key was deleted.")
    errors_deadletterqueue_group_enable: bool = _choice(False, "No effect: there are no share groups.")
    file_delete_delay_ms: int = _number(60_000, "No effect: files go when nobody reads them any more.")
    flush_messages: int = _number(FOREVER, "No effect: what is acknowledged is on the disk already.", 1)
    flush_ms: int = _number(FOREVER, "No effect: what is acknowledged is on the disk already.")
    follower_replication_throttled_replicas: tuple[str, ...] = _choice(
        (), "Which replicas follower.replication.throttled.rate of their brokers holds back while they catch up."
    )
    index_interval_bytes: int = _number(4_096, "No effect: the index has a density of its own.", 0, INT_MAX)
    leader_replication_throttled_replicas: tuple[str, ...] = _choice(
        (), "Which leaders hold back by leader.replication.throttled.rate what they send to replicas that catch up."
    )
    local_retention_bytes: int = _number(-2, "No effect: there is no tiered storage, so retention.bytes applies.", -2)
    local_retention_ms: int = _number(-2, "No effect: there is no tiered storage, so retention.ms applies.", -2)
    loggos_durability: str = _choice(
        SYNCED,
        "What is acknowledged is on the disks of all replicas in sync, or in their memory, and on their disks a little later.",
        *(SYNCED, REPLICATED),
    )
    loggos_record_validation: str = _choice(
        SAMPLED, "Whether brokers decode produced batches within a CPU budget, or every one, which is slower.", SAMPLED, FULL
    )
    max_compaction_lag_ms: int = _number(FOREVER, "A record is compacted at the latest after this time.", 1)
    max_decompressed_message_bytes: int = _number(
        64 << 20, "The most that a batch may hold once it is decompressed, where a broker has to look into it.", 1, INT_MAX
    )
    max_message_bytes: int = _number(1_048_588, "The largest batch of records, compressed as it comes.", 0, INT_MAX)
    message_timestamp_after_max_ms: int = _number(3_600_000, "Records are refused whose time is further ahead than this.")
    message_timestamp_before_max_ms: int = _number(FOREVER, "Records are refused whose time is longer ago than this.")
    message_timestamp_type: str = _choice(
        CREATE_TIME, "Records have the time of their producer, or that at which the log gets them.", CREATE_TIME, LOG_APPEND_TIME
    )
    min_cleanable_dirty_ratio: float = _number(0.5, "The share of a log not compacted yet from which compacting it pays.", 0, 1)
    min_compaction_lag_ms: int = _number(0, "A record is not compacted before this time has passed.")
    min_insync_replicas: int = _number(
        2, "So many replicas in sync, or all if there are fewer, are needed to write with acks=all.", 1, INT_MAX
    )
    preallocate: bool = _choice(False, "No effect: files grow as they are written.")
    remote_copy_lag_bytes: int = _number(-1, "No effect: there is no tiered storage.", -1)
    remote_copy_lag_ms: int = _number(0, "No effect: there is no tiered storage.", -1)
    remote_log_copy_disable: bool = _choice(False, "No effect: there is no tiered storage.")
    remote_log_delete_on_disable: bool = _choice(False, "No effect: there is no tiered storage.")
    remote_storage_enable: bool = _choice(False, "Always false: there is no tiered storage.", "false")
    retention_bytes: int = _number(-1, "The oldest segments of a partition go when it is larger than this; -1: at no size.", -1)
    retention_ms: int = _number(604_800_000, "Segments go when their newest record is older than this; -1: at no age.", -1)
    segment_bytes: int = _number(
        1 << 30, "The size at which a new segment begins. Records are deleted by whole segments.", 1 << 20, INT_MAX
    )
    segment_index_bytes: int = _number(10_485_760, "No effect: an index is as large as its segment needs.", 4, INT_MAX)
    segment_jitter_ms: int = _number(0, "No effect: segments that end together do no harm.")
    segment_ms: int = _number(604_800_000, "The age at which a new segment begins.", 1)
    unclean_leader_election_enable: bool = _choice(
        False, "May a replica lead that lacks acknowledged records, when no other is left? They are lost then."
    )

    @property
    def compression_level(self) -> int | None:
        """The level for `compression_type`, or None for the codec's default."""
        if self.compression_type == "gzip" and self.compression_gzip_level != GZIP_DEFAULT:
            return self.compression_gzip_level
        return self.compression_zstd_level if self.compression_type == "zstd" else None


class SettingDefinition(NamedTuple):
    """The definition of one setting.

    `default` is in text form. `allowed` is a range of numbers or a tuple of words, which is empty for booleans and replica lists
    that have no further restriction. `text` is the description.
    """

    name: str
    kind: type
    default: str
    allowed: Range | tuple[str, ...]
    text: str


def _definitions() -> dict[str, SettingDefinition]:
    found = {}
    for each in fields(TopicSettings):
        name = each.name.replace("_", ".")
        found[name] = SettingDefinition(
            name, type(each.default), format_value(each.default), each.metadata["allowed"], each.metadata["text"]
        )
    return found


def format_value(value: Any) -> str:
    """Return a value in the text form of Kafka's protocol."""
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(value) if isinstance(value, tuple) else str(value)


KNOWN: Final[Mapping[str, SettingDefinition]] = _definitions()


def parse_value(name: str, text: str | None, definitions: Mapping[str, SettingDefinition] = KNOWN) -> Any:
    """Parse the value of a setting. Raises InvalidSettingError if the setting is unknown or the value is invalid."""
    definition = definitions.get(name)
    if definition is None:
        raise InvalidSettingError(f"there is no setting {name!r} for {'topics' if definitions is KNOWN else 'brokers that run'}")
    value = _value(definition, "" if text is None else text.strip())
    if text is None or value is None:
        raise InvalidSettingError(f"{name} is {_allowed(definition)}, not {'null' if text is None else repr(text)}")
    return value


def _value(definition: SettingDefinition, text: str) -> Any:
    """Return the parsed value, or None if it is invalid."""
    if definition.kind is bool:
        is_allowed = not definition.allowed or text.lower() in definition.allowed
        return {"true": True, "false": False}.get(text.lower()) if is_allowed else None
    if definition.kind is tuple:
        words = tuple([word.strip() for word in text.split(",")]) if text else ()
        return words if all(_is_word(definition, word) for word in words) and len(set(words)) == len(words) else None
    if definition.kind is str:
        return text if _is_word(definition, text) else None
    assert isinstance(definition.allowed, Range)
    try:
        value = definition.kind(text)
    except ValueError:
        return None
    if "_" in text or (definition.name == "compression.gzip.level" and value == 0):  # Kafka accepts neither
        return None
    return value if definition.allowed.low <= value <= definition.allowed.high else None


def _is_word(definition: SettingDefinition, word: str) -> bool:
    if definition.allowed:
        return word in definition.allowed
    partition, _, node = word.partition(":")
    return word == "*" or (partition.isdecimal() and node.isdecimal())


def _allowed(definition: SettingDefinition) -> str:
    if definition.kind is bool:
        return "false, because there is no tiered storage" if definition.allowed else "true or false"
    if definition.name == "compression.gzip.level":
        return "-1 or a whole number from 1 to 9"
    if isinstance(definition.allowed, Range):
        low, high = definition.allowed
        what = "a whole number" if definition.kind is int else "a number"
        return f"{what} of at least {low}" if high == FOREVER else f"{what} from {low} to {high}"
    if not definition.allowed:
        return "* or a list of partition:broker, with commas"
    words = f"{', '.join(definition.allowed[:-1])} or {definition.allowed[-1]}"
    return f"a list of {words}, with commas" if definition.kind is tuple else words


@lru_cache(maxsize=1_024)
def settings_of(settings: tuple[Setting, ...]) -> TopicSettings:
    """Return the effective settings for these overrides, of which later ones take precedence.

    A value that another release accepted but this one does not is replaced by the default.
    """
    values = {}
    for each in settings:
        with suppress(InvalidSettingError):
            values[each.name.replace(".", "_")] = parse_value(each.name, each.value)
    return TopicSettings(**values)


def check_topic_settings(wanted: Iterable[tuple[str, str | None]]) -> tuple[Setting, ...]:
    """Like `check_settings`, but also raise InvalidSettingError if the settings contradict each other."""
    found = check_settings(wanted)
    settings = settings_of(found)
    low, high = settings.min_compaction_lag_ms, settings.max_compaction_lag_ms
    if low > high:
        raise InvalidSettingError(f"min.compaction.lag.ms ({low}) exceeds max.compaction.lag.ms ({high}): change one of them")
    return found


def check_settings(
    settings: Iterable[tuple[str, str | None]], definitions: Mapping[str, SettingDefinition] = KNOWN
) -> tuple[Setting, ...]:
    """Validate settings, and return them normalised and sorted. Raises InvalidSettingError for an invalid or repeated one."""
    found: dict[str, Setting] = {}
    for name, text in settings:
        if name in found:
            raise InvalidSettingError(f"{name} is told twice")
        found[name] = Setting(name, format_value(parse_value(name, text, definitions)))
    return tuple([found[name] for name in sorted(found)])
