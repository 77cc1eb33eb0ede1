"""The feature levels at which the settings of services and jobs became available.

A specification or command is rejected while the cluster is below the level that it needs, so that old and upgraded nodes apply
the replicated log alike. Each constant is the level of the features in its comment. The reasons are in docs/decisions/state.md.

Only the state machine asks about the levels of published releases, because it replays their logs.
"""

from typing import Final

CAPACITY_LEVEL: Final = 7  # measurements
# stored builds, commits in releases, environments such as staging, maintenance pages, the permission to deploy
RELEASES_LEVEL: Final = 7
FULL_DISK_LEVEL: Final = 8  # starting an interactive session on a database although its node is short of disk space
VOLUME_BACKUP_LEVEL: Final = 9  # a volume's `backup = false`, and a change of `backup` without a new revision
ACCESS_LEVEL: Final = 9  # reverts that keep the current secrets and restrictions, and environments that inherit no access
DATABASE_COPY_LEVEL: Final = 9  # the task of `loggos db copy`
REDIS_DURABLE_LEVEL: Final = 9  # a Redis's `durable = false`
REDIS_ARCHIVE_LEVEL: Final = 9  # the instances of a Redis may use its archive in the nodes' name
# Secrets that outlast their application, secrets that yield to `uses`, and files that a service declares disposable.
KEPT_DATA_LEVEL: Final = 9
SUCCESSION_LEVEL: Final = 9  # the fleet's record that the cluster has yielded to another one
KEPT_RUN_LEVEL: Final = 9  # a stopped schedule whose active runs continue
KEPT_CRASH_LEVEL: Final = 9  # a stopped replica's record of the crash that has failed its revision, even if it was ready again
USED_DATABASE_LEVEL: Final = 9  # the state machine rejects the removal of a database that is in use
PUBLIC_WILDCARD_LEVEL: Final = 9  # the record that a public prefix was written with a "*"
ISOLATION_LEVEL: Final = 9  # a node's record of its addresses, and of whether it closes applications to each other
SHARED_VOLUME_LEVEL: Final = 9  # a volume that other workloads mount, and one that is mounted read-only
IMAGE_BUILD_LEVEL: Final = 9  # images from Dockerfiles, how a container starts, and the files of a build on the host
POOL_LEVEL: Final = 9  # a database's pooled address
OVERLAP_LEVEL: Final = 9  # replicas that are tried at once, and held back until the first verdict
