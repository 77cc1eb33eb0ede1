"""Builds the entries of DescribeConfigs responses: each setting's value, its source, and the synonyms that it overrides."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from loggos.base.limits import KAFKA_FRAME_BYTES_MAX
from loggos.streams.broker import Broker
from loggos.streams.topics.broker_settings import ALL_BROKERS, BROKER_NAMES, BROKER_SETTINGS
from loggos.streams.topics.settings import INT_MAX, TOPIC_SETTINGS, Range, SettingDefinition
from loggos.streams.topics.table_rows import Setting


class ConfigSource(IntEnum):
    """Kafka's codes for where a setting's value comes from, as DescribeConfigs reports them."""

    TOPIC = 1
    BROKER = 2  # set dynamically for this broker
    BROKERS = 3  # set dynamically for all brokers
    NODE = 4  # the node's configuration file
    DEFAULT = 5


class ConfigSynonym(NamedTuple):
    """A synonym in a DescribeConfigs response: a setting's name and value at one level, such as the topic, broker or default."""

    name: str
    value: str
    source: ConfigSource


_TYPES: Final = {bool: 1, str: 2, int: 3, float: 6, tuple: 7}
_LONG: Final = 5


def _type(definition: SettingDefinition) -> int:
    is_long = definition.kind is int and isinstance(definition.allowed, Range) and definition.allowed.high > INT_MAX
    return _LONG if is_long else _TYPES[definition.kind]


def _entry(definition: SettingDefinition, values: Sequence[ConfigSynonym]) -> dict[str, Any]:
    """Return the DescribeConfigs entry for one setting. `values` are its values from all sources, in order of precedence."""
    return {
        "name": definition.name,
        "value": values[0].value,
        "config_source": values[0].source,
        "synonyms": [each._asdict() for each in values],
        "config_type": _type(definition),
        "documentation": definition.text,
    }


def topic_configs(broker: Broker, values: tuple[Setting, ...], wanted: Iterable[str] | None = None) -> list[dict[str, Any]]:
    """Return the DescribeConfigs entries of a topic whose overrides are `values`: for all settings, or only the `wanted` ones."""
    own = {setting.name: setting.value for setting in values}
    names = TOPIC_SETTINGS if wanted is None else [name for name in TOPIC_SETTINGS if name in set(wanted)]
    found = []
    for name in names:
        first = [ConfigSynonym(name, own[name], ConfigSource.TOPIC)] if name in own else []
        found.append(
            _entry(TOPIC_SETTINGS[name], [*first, *_broker_synonyms(broker, TOPIC_SETTINGS[name], BROKER_NAMES.get(name, name))])
        )
    return found


def _broker_synonyms(broker: Broker, definition: SettingDefinition, name: str) -> list[ConfigSynonym]:
    """Return a setting's broker-level values in order of precedence, ending with the default."""
    found = []
    for node, origin in ((broker.node, ConfigSource.BROKER), (ALL_BROKERS, ConfigSource.BROKERS)):
        row = broker.topics.broker_settings.get(node)
        found += [
            ConfigSynonym(name, each.value, origin) for each in (row.settings if row is not None else ()) if each.name == name
        ]
    return [*found, ConfigSynonym(name, definition.default, ConfigSource.DEFAULT)]


# --- brokers -----------------------------------------------------------------------------------------------------------------


class StaticConfig(NamedTuple):
    """A broker setting that cannot change while the broker runs, with the value, source and description for DescribeConfigs."""

    name: str
    value: str
    origin: ConfigSource
    kind: type
    text: str


def static_configs(broker: Broker) -> list[StaticConfig]:
    """Return the broker's static settings, under the names that Kafka's tools look for."""
    section = broker.context.section
    node = broker.context.config
    own = ConfigSource.NODE
    advertised = section.advertised_at(section.port) if section.advertised else node.address_of(section.port)
    return [
        StaticConfig("node.id", str(broker.node), own, int, "The id of the node."),
        StaticConfig("broker.id", str(broker.node), own, int, "The same as node.id."),
        StaticConfig("log.dirs", node.data, own, tuple, "The node's data directory."),
        StaticConfig("listeners", f"PLAINTEXT://{node.host}:{section.port}", own, tuple, "The address to listen on."),
        StaticConfig("advertised.listeners", f"PLAINTEXT://{advertised}", own, tuple, "The address that clients connect to."),
        StaticConfig("group.min.session.timeout.ms", str(section.session_ms_min), own, int, "The shortest session timeout."),
        StaticConfig("num.partitions", str(section.partitions), own, int, "The default number of partitions of a topic."),
        StaticConfig(
            "default.replication.factor", str(section.replication), own, int, "The default replication factor of a topic."
        ),
        StaticConfig("auto.create.topics.enable", str(section.create_topics).lower(), own, bool, "Create topics on first use."),
        StaticConfig("delete.topic.enable", "true", ConfigSource.DEFAULT, bool, "Topics can be deleted."),
        StaticConfig(
            "socket.request.max.bytes", str(KAFKA_FRAME_BYTES_MAX), ConfigSource.DEFAULT, int, "The maximum request size."
        ),
    ]


def broker_configs(broker: Broker, wanted: Iterable[str] | None = None) -> list[dict[str, Any]]:
    """Return this broker's DescribeConfigs entries: the static settings, followed by the dynamic ones."""
    fixed = [
        {
            "name": config.name,
            "value": config.value,
            "read_only": True,
            "config_source": config.origin,
            "synonyms": [ConfigSynonym(config.name, config.value, config.origin)._asdict()],
            "config_type": _TYPES[config.kind],
            "documentation": config.text,
        }
        for config in static_configs(broker)
    ]
    found = [
        *fixed,
        *[_entry(definition, _broker_synonyms(broker, definition, name)) for name, definition in BROKER_SETTINGS.items()],
    ]
    return found if wanted is None else [each for each in found if each["name"] in set(wanted)]


def cluster_default_configs(broker: Broker, wanted: Iterable[str] | None = None) -> list[dict[str, Any]]:
    """Return the DescribeConfigs entries of the dynamic settings that were set for all brokers."""
    row = broker.topics.broker_settings.get(ALL_BROKERS)
    values = [each for each in (row.settings if row is not None else ()) if wanted is None or each.name in set(wanted)]
    return [_entry(BROKER_SETTINGS[each.name], [ConfigSynonym(each.name, each.value, ConfigSource.BROKERS)]) for each in values]
