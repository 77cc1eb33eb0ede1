"""The feature levels of the fleet's specifications. fleet_file/levels.py finds the one that each needs.

The reasons are in docs/decisions/state.md.
"""

from typing import Final

SPEC_LEVEL: Final = 6
CAPACITY_LEVEL: Final = 7  # objectives, autoscaling by them, and measurements
RELEASES_LEVEL: Final = 7  # artifacts, commits, environments, maintenance pages and the right to deploy
PUBLIC_BUCKETS_LEVEL: Final = 7
FULL_DISK_LEVEL: Final = 8  # a session on a database starts on a node that is short of disk space
OVERLOAD_LEVEL: Final = 8  # a service's settings for the proxy's queue and for its buffer of responses
PASSWORD_LEVEL: Final = 8  # a service's password
ENTRANCE_LEVEL: Final = 8  # DNS records, the nodes' public addresses, the proxy's stop delay, and a singleton that follows it
BACKLOG_LEVEL: Final = 8  # autoscaling by the length of job queues

# The names of the fields that nodes of level 5 know, by the field that holds their record ("" for the specification itself).
# Any other field needs at least SPEC_LEVEL.
LEVEL_5_FIELDS: Final = {
    "": """name kind command resources timing count is_exclusive is_on_every_node code image environment secrets roles may_submit
        port needs_port ready routes policy autoscale queue priority is_gang constraints tolerates spread cron zone retries
        is_temporary parent is_run_as_submitter""",
    "resources": "cpu_milli memory_mib processes_max cpu_limit_milli gpus",
    "timing": "start_ms drain_ms stop_ms replace_ms lease_ms run_ms",
    "code": "archive lock",
    "image": "path sha256",
    "secrets": "name version",
    "autoscale": "signal target replicas_min replicas_max group down_after_ms",
    "constraints": "label test values",
}
