"""Values of topic settings that both the broker and its clients use."""

from typing import Final

FOREVER: Final = (1 << 63) - 1

# cleanup.policy
DELETE: Final = "delete"
COMPACT: Final = "compact"

# message.timestamp.type
CREATE_TIME: Final = "CreateTime"
LOG_APPEND_TIME: Final = "LogAppendTime"

NO_EFFECT: Final = "No effect: "  # begins the description of a setting that Loggos stores and ignores

SCHEMA: Final = "loggos.schema"  # a topic's schema as JSON; DescribeConfigs lists it only if the request names it
SCHEMA_BYTES_MAX: Final = 32_767  # the longest string that every version of the protocol carries
# The schema of a topic with an application's logs. Topics have it stored, and it is what marks them, so it must not change.
LOG_SCHEMA: Final = (
    '{"value":{"format":"json"},"columns":"workload text, release int, task bigint, node int, stream text, text text, '
    'time_us bigint, stream_offset bigint"}'
)
