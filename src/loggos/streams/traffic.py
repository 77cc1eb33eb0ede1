"""Per-topic metrics of produced and fetched records. The number of distinct `topic` label values is bounded."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from typing import Final

TOPIC_LABELS_MAX: Final = 200  # each adds five series, and the control process renders them all in one step
OTHER: Final = "(other)"  # the label value of everything beyond a limit; no topic can have this name


@dataclass(slots=True)
class TopicTraffic:
    """Counters of the records and bytes that clients have produced to one topic, and fetched from it, on this broker."""

    records_in: int = 0
    bytes_in: int = 0
    records_out: int = 0
    bytes_out: int = 0


class TrafficByTopic:
    """The traffic counters of all topics. The first `labels_max` topics get their own; later ones share the label "(other)"."""

    def __init__(self, labels_max: int = TOPIC_LABELS_MAX) -> None:
        self.by_label: dict[str, TopicTraffic] = {}
        self._labels: dict[str, str] = {}  # by topic name; a topic keeps its label, so that its partitions agree
        self._labels_max = labels_max

    def label_of(self, topic: str) -> str:
        """Return the value of the metrics' `topic` label for this topic: its name, or "(other)" if there are too many topics."""
        label = self._labels.get(topic)
        if label is None:
            own_labels = len(self.by_label) - (OTHER in self.by_label)
            label = self._labels[topic] = topic if own_labels < self._labels_max else OTHER
            self.by_label.setdefault(label, TopicTraffic())
        return label

    def counters_of(self, topic: str) -> TopicTraffic:
        """Return the counters of records and bytes that all partitions of this topic add to."""
        return self.by_label[self.label_of(topic)]

    def retain(self, topics: Container[str]) -> None:
        """Drop the metrics of all topics that are not in `topics`, so that other topics can get a label of their own."""
        for topic in [topic for topic in self._labels if topic not in topics]:
            del self._labels[topic]
            self.by_label.pop(topic, None)
