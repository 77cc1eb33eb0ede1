"""One run of the topic mirror: creates and copies each topic at the target cluster, then copies consumer groups' offsets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from time import time
from typing import Final, NamedTuple

from confluent_kafka import KafkaError, KafkaException

from loggos.client import kafka_admin
from loggos.client.mirror import group_offsets, settings
from loggos.client.mirror.audit import COPY_AGAIN, TopicAudit
from loggos.client.mirror.checkpoints import CHECKPOINT_TOPIC, Checkpoints, translate_offset
from loggos.client.mirror.cluster import STALLED_S, MirrorCluster, TopicSnapshot
from loggos.client.mirror.topic_copy import TopicCopy
from loggos.client.mirror.writer import MirrorWriter
from loggos.client.streams.records import TopicError
from loggos.protocols.kafka.client import Kafka, KafkaFailure
from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.topic_config import SCHEMA
from loggos.security.profile import Profile

TRANSACTION_WAIT_S: Final = 5.0  # how long to wait for an open transaction
# A record may fit its topic's limit only when compressed. Uncompressed comes first, because every consumer can read it.
_CODECS: Final = ("none", "gzip", "zstd")
Notify = Callable[[str], None]


class MirrorResult(NamedTuple):
    """How many records, topics and consumer groups one run of the topic mirror copied, and how many partitions it `checked`."""

    records: int
    topics: int
    groups: int
    checked: int


class Mirror:
    """Copies Kafka topics and consumer group offsets from the bootstrap servers `source` to those of `target`.

    If `topics` is empty, all but internal topics are copied. `report` receives progress and warnings. A target topic that is
    inconsistent with its source is an error, or with `accept_differences` only a warning. `profiles` are those of the source
    and the target, if they are secured. A side without a profile can have librdkafka's settings in `configs`.
    """

    def __init__(
        self,
        source: str,
        target: str,
        topics: Sequence[str],
        report: Notify,
        *,
        accept_differences: bool = False,
        transaction_wait_s: float = TRANSACTION_WAIT_S,
        profiles: tuple[Profile | None, Profile | None] = (None, None),
        configs: tuple[Mapping[str, str] | None, Mapping[str, str] | None] = (None, None),
    ) -> None:
        self._source = source
        self._target = target
        self._profiles = profiles
        self._configs = configs
        self._report = report
        self._accepts_differences = accept_differences
        self._transaction_wait_s = transaction_wait_s
        self._copied: Counter[str] = Counter()
        with Kafka(source, profile=profiles[0], settings=configs[0]) as kafka:
            known = [str(row["topic"]) for row in kafka_admin.topics(kafka)]
        missing = [name for name in topics if name not in known]
        if missing:
            raise KafkaFailure(f"there is no topic {missing[0]} at {source}", Code.UNKNOWN_TOPIC_OR_PARTITION)
        if CHECKPOINT_TOPIC in topics:
            raise KafkaFailure(
                f"{CHECKPOINT_TOPIC} holds the checkpoints of its own cluster and cannot be mirrored: leave it out"
            )
        self.topics = list(dict.fromkeys(topics)) or [
            name for name in known if not name.startswith("__") and name != CHECKPOINT_TOPIC
        ]

    def run(self, replication_factor: int = 0) -> MirrorResult:
        """Copy the records that the source has at this moment, and the offsets of its consumer groups.

        `replication_factor` applies to the topics that are created, and 0 selects the target's default. If a topic cannot be
        copied faithfully, the other topics and their groups are still copied, and then KafkaFailure is raised.
        """
        self._copied.clear()
        audits: dict[str, TopicAudit] = {}
        failures = []
        with (
            MirrorCluster(self._source, CHECKPOINT_TOPIC, profile=self._profiles[0], settings=self._configs[0]) as source,
            MirrorCluster(self._target, CHECKPOINT_TOPIC, profile=self._profiles[1], settings=self._configs[1]) as target,
        ):
            # Equal cluster ids would prove nothing: those of earlier releases and of some Kafka images repeat.
            if source.admin.brokers().items() & target.admin.brokers().items():
                raise KafkaFailure(f"{self._source} and {self._target} advertise the same brokers: mirror to another cluster")
            checkpoints = Checkpoints(target, self.topics)
            supported = checkpoints.create_topic(replication_factor)
            self._catch_up(target, checkpoints)
            for name in self.topics:
                try:
                    original = source.topic(name)
                    self._create(original, target, replication_factor, supported)
                    prepared = self._adjust(original, target, checkpoints)
                    self._copy_schema(name, source, target)
                    audits[name] = self._copy(source, target, prepared, checkpoints)
                except KafkaFailure as failure:
                    failures.append(failure)
                    source.reconnect()  # a broken connection must not fail the remaining topics
                    target.reconnect()
                except KafkaException as error:
                    failures.append(KafkaFailure(f"{name} was copied in part; the next run resumes: {error.args[0].str()}"))
                except TopicError as error:
                    failures.append(KafkaFailure(f"{name} was copied in part: {error}. Copy it with another client"))
            self._catch_up(target, checkpoints)
            source.reconnect()  # a broker may have restarted during the copy
            target.reconnect()
            groups, group_failures = self._copy_group_offsets(source, target, audits, checkpoints)
            failures += group_failures
        if failures:
            raise KafkaFailure("\n".join(map(str, failures)), failures[0].code)
        return MirrorResult(
            self._copied.total(), len(self.topics), groups, sum(len(audit.source.ends) for audit in audits.values())
        )

    def _on_difference(self, what: str, remedy: str = COPY_AGAIN) -> None:
        if not self._accepts_differences:
            raise KafkaFailure(f"{what}. {remedy}")
        self._report(f"warning: {what}")

    def _catch_up(self, target: MirrorCluster, checkpoints: Checkpoints) -> None:
        try:
            if checkpoints.catch_up(self._transaction_wait_s):
                return
            for name in self.topics:  # a killed run may have left the transaction open
                MirrorWriter(target, name).close()
            if checkpoints.catch_up(self._transaction_wait_s):
                return
            self._report(f"waiting for another mirror's transaction on {CHECKPOINT_TOPIC} to end")
            if checkpoints.catch_up(STALLED_S):
                return
            reason = "another mirror's transaction is still open"
        except KafkaException as error:
            reason = error.args[0].str()
        raise KafkaFailure(f"cannot read the checkpoints in {CHECKPOINT_TOPIC} at {self._target}: {reason}. Run the mirror again")

    def _create(self, source: TopicSnapshot, cluster: MirrorCluster, replication_factor: int, supported: Collection[str]) -> None:
        """Create the topic `source` on the target `cluster` if it is missing, with the configs that are `supported` there."""
        name = source.name
        try:
            cluster.topic_id(name)
        except KafkaFailure as failure:
            if failure.code != Code.UNKNOWN_TOPIC_OR_PARTITION:
                raise
            overrides = settings.copied_overrides(source, supported)
            kafka_admin.create(cluster.admin, name, len(source.ends), replication_factor, overrides)
            for key in sorted(source.overrides.keys() - overrides.keys()):
                self._report(f"{name}: the setting {key}={source.overrides[key]} is not copied")

    def _copy_schema(self, name: str, source: MirrorCluster, target: MirrorCluster) -> None:
        """Give the copy its source's schema, unless it has its own. The records are copied even if that is impossible."""
        schema = source.schema(name)
        if not schema:
            return
        present = target.schema(name)
        if present == schema:
            return
        reason = "the target has another one" if present else "the target stores no schemas"
        if present == "":
            try:
                kafka_admin.alter(target.admin, name, 0, {SCHEMA: schema}, ())
                return
            except KafkaFailure as failure:
                if failure.code is None:
                    raise
                reason = str(failure)
        self._report(f"{name}: the schema is not copied: {reason}. `loggos topic schema show` prints it for --schema")

    def _adjust(self, source: TopicSnapshot, cluster: MirrorCluster, checkpoints: Checkpoints) -> TopicSnapshot:
        """Prepare the copy of the Kafka topic `source` on the target `cluster`, and return that copy's offsets and configs.

        Missing partitions are added, and broker defaults that would delete or change copied records are overridden.
        """
        name = source.name
        count = len(source.ends)
        target = cluster.await_topic(name)
        if len(target.ends) > count:
            where = f"{len(target.ends)} partitions at the target and {count} at the source"
            self._report(f"warning: {name} has {where}: producers there will send a key to another partition than its copies")
        needed = settings.required_changes(source, target)
        for key in sorted(needed.keys() & target.overrides.keys() & settings.ESSENTIAL):
            what = f"{name} at the target has {key}={target.overrides[key]}, which would delete or change copied records"
            self._on_difference(what, f"Set {key}={needed[key]} there, or continue with --accept-differences")
        changes = {key: value for key, value in needed.items() if key not in target.overrides}
        if not changes and len(target.ends) >= count:
            return target
        if not checkpoints.has_checkpoint_for(source, target) and cluster.has_records(
            target
        ):  # before an unrelated topic is changed
            self._on_difference(f"{name} at the target has records that no checkpoint attributes to this source topic")
        kafka_admin.alter(cluster.admin, name, count if len(target.ends) < count else 0, changes, ())
        for key, value in changes.items():
            self._report(f"{name}: set {key}={value} at the target, whose default is {target.settings[key]}")
        return cluster.await_topic(name, lambda topic: len(topic.ends) >= count and changes.keys() <= topic.overrides.keys())

    def _copy(
        self, source: MirrorCluster, target: MirrorCluster, prepared: TopicSnapshot, checkpoints: Checkpoints
    ) -> TopicAudit:
        """Copy the records of one Kafka topic that are not mirrored yet from the `source` cluster to the `target` cluster.

        `prepared` describes the target topic, and `checkpoints` holds the offsets that earlier runs reached. Return the offsets
        and configs that the topic had on both clusters before the copy.
        """
        name = prepared.name

        def on_commit(records: int) -> None:
            self._copied[name] += records
            self._report(f"{name}: {self._copied[name]:,} records")

        for codec in _CODECS:
            try:
                with closing(MirrorWriter(target, name, int(prepared.settings["max.message.bytes"]), codec)) as writer:
                    self._catch_up(target, checkpoints)
                    now_ms = int(time() * 1000)
                    audit = TopicAudit(source, target, source.topic(name), target.topic(name), now_ms, self._on_difference)
                    if audit.target.id != prepared.id or len(audit.source.ends) > len(audit.target.ends):
                        raise KafkaFailure(f"{name} was re-created or extended during the copy: run the mirror again")
                    copy = TopicCopy(audit, writer, checkpoints)
                    copy.run(self._transaction_wait_s, on_commit)
                    if copy.overdue:
                        self._report(f"warning: {copy.overdue:,} records of {name} are older than its retention.ms at the target")
                    return audit
            except KafkaException as error:
                if error.args[0].code() != KafkaError.MSG_SIZE_TOO_LARGE:
                    raise
        raise KafkaFailure(f"a record of {name} is too large for the target: raise max.message.bytes there, and run again")

    def _copy_group_offsets(
        self, source: MirrorCluster, target: MirrorCluster, audits: Mapping[str, TopicAudit], checkpoints: Checkpoints
    ) -> tuple[int, list[KafkaFailure]]:
        """Translate each group's offsets, and commit them with their metadata at the target unless it has read further there.

        Return the number of groups whose offsets were committed, and the errors of those that failed.
        """
        translate = _OffsetTranslator(target, audits, checkpoints).translate
        moved = 0
        failures = []
        for row in kafka_admin.groups(source.admin):
            group = str(row["group"])
            if group.startswith(CHECKPOINT_TOPIC):
                continue
            try:
                commits = {
                    key: commit._replace(offset=translate(*key, commit.offset))
                    for key, commit in group_offsets.fetch(source.admin, group).items()
                    if key[0] in audits and checkpoints.history(*key)
                }
                if not commits:
                    continue
                for key, reached in group_offsets.fetch(target.admin, group).items():
                    if key in commits and reached.offset > commits[key].offset:
                        commits[key] = reached
                group_offsets.store(target.admin, group, commits)
                moved += 1
            except KafkaFailure as failure:
                if failure.code == Code.UNKNOWN_MEMBER_ID:  # the group already consumes from the target
                    self._report(str(failure))
                else:
                    failures.append(failure)
            except KafkaException as error:
                failures.append(KafkaFailure(f"the offsets of group {group} were not copied: {error.args[0].str()}. Run again"))
        return moved, failures


class _OffsetTranslator:
    """Translates the source offsets of consumer groups to the `target` cluster."""

    def __init__(self, target: MirrorCluster, audits: Mapping[str, TopicAudit], checkpoints: Checkpoints) -> None:
        self._target = target
        self._audits = audits
        self._checkpoints = checkpoints
        self._finished: dict[str, dict[int, int]] = {}  # by topic and partition

    def translate(self, name: str, partition: int, offset: int) -> int:
        """Translate an offset, but not to below the log start offset of the target partition.

        A lower offset would make a consumer apply auto.offset.reset, which by default skips to the end.
        """
        history = self._checkpoints.history(name, partition)
        translated = translate_offset(history, name, partition, offset)
        if translated == history[-1].target:
            if name not in self._finished:
                self._finished[name] = self._finished_offsets(name)
            translated = self._finished[name].get(partition, translated)
        return max(translated, self._audits[name].target.starts[partition])

    def _finished_offsets(self, name: str) -> dict[int, int]:
        """Return the offset of a group that has read every copied record, by partition.

        The mirror's last commit marker follows those records, and would count as a lag of 1. That offset is read before it is
        passed, because another producer's record can come before the marker.
        """
        topic = self._target.await_topic(name)
        histories = {number: self._checkpoints.history(name, number) for number in range(len(topic.ends))}
        copied = {number: history[-1].target for number, history in histories.items() if history}
        positions = {number: offset for number, offset in copied.items() if topic.starts[number] <= offset}
        ends = {number: min(offset + 1, topic.ends[number]) for number, offset in positions.items()}
        with_record = {record.partition() for records in self._target.read(name, positions, ends) for record in records}
        return {number: min(offset, ends[number]) for number, offset in positions.items() if number not in with_record}
