"""`loggos topic mirror`: copies topics, their settings and the offsets of groups from one Kafka-compatible cluster to another.

Each partition is copied in order to the partition with the same number. The records and a checkpoint, which records how far the
copy has got, commit in one Kafka transaction at the target, so an interrupted mirror resumes without duplicates.
docs/decisions/streams.md has the reasons.
"""

from loggos.base.errors import ClientError
from loggos.base.extras import are_installed, missing_extra

if not are_installed("confluent_kafka"):
    raise ClientError(missing_extra("mirroring a topic", "streams"))

from loggos.client.mirror.checkpoints import CHECKPOINT_TOPIC, Checkpoint, translate_offset
from loggos.client.mirror.runner import Mirror, MirrorResult

__all__ = ["CHECKPOINT_TOPIC", "Checkpoint", "Mirror", "MirrorResult", "translate_offset"]
