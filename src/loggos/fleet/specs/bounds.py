"""The bounds of the fleet's tables and commands. They decide what is applied, so changing one needs a feature level."""

from __future__ import annotations

from typing import Final

# Rows. All nodes hold them in memory.
WORKLOADS_MAX: Final = 1_000
VOLUMES_MAX: Final = 2_000  # placing a replica with volumes visits them all
QUEUES_MAX: Final = 100
SECRETS_MAX: Final = 500  # below feature level 6
ALL_SECRETS_MAX: Final = 10_000
ALL_SECRETS_BYTES_MAX: Final = 32 * 1024 * 1024  # of their current versions; as much as SECRETS_MAX of the largest
APPLICATION_SECRETS_MAX: Final = 1_000  # of one application; each of its revisions may refer to all
APPLICATIONS_MAX: Final = 200
RELEASES_KEPT: Final = 10  # of one application, besides the good and the current one
OPEN_TASKS_MAX: Final = 10_000  # that have not ended; the scheduler reads them all in each round
NODE_TASKS_MAX: Final = 500  # on one node, whose agent and runner visit them all
ACTIVE_RUNS_MAX: Final = 16  # of one workload, so that a schedule whose runs hang cannot fill the fleet
REVISIONS_KEPT: Final = 5  # of one workload, besides those to which other rows refer
CHANGES_KEPT: Final = 50  # of one workload

# The work of one command, which holds up the log while it is applied.
APPLY_SPECS_MAX: Final = 100
COMMAND_ROWS_MAX: Final = 256  # that one command creates, places or drops; thus also the size of a gang
COUNT_MAX: Final = 1_000  # the replicas of a service, or the tasks of a run
MISSED_RUNS_MAX: Final = 1_000  # of a schedule, that are counted after an outage

# The size of a row.
NAME_CHARS_MAX: Final = 63  # a DNS label, so that a name is also valid in a host name and in Kubernetes
SPEC_BYTES_MAX: Final = 32 * 1024
PROJECT_BYTES_MAX: Final = 4 * 1024
OFFER_BYTES_MAX: Final = 8 * 1024
SEALED_BYTES_MAX: Final = 65 * 1024  # a secret of 64 KiB, with its nonce and tag
TEXT_CHARS_MAX: Final = 1_000  # of a reason or other text for people, which is cut there
LIST_ITEMS_MAX: Final = 32  # routes, secrets, roles, constraints, or the inputs of a change
AMOUNT_MAX: Final = 2**40  # of a resource or of milliseconds, so that sums stay within 64 bits
GPUS_MAX: Final = 64  # of a node; each has a number in `Task.devices`

MOVES_MAX: Final = 4  # of a task that cannot start, to other nodes; each may repeat a build that fails
RESTART_MS_MAX: Final = 15_000  # a node that is back within this time was only restarted, and no replica moves to it
LEASE_MS_MIN: Final = 1_000  # two thirds of a lease must span the 300 ms between an agent's heartbeats, with time to spare
BACKOFF_FIRST_MS: Final = 1_000
BACKOFF_MAX_MS: Final = 30_000  # so that a service is back within half a minute of a repair


def backoff_ms(failures: int) -> int:
    """Return the delay after this many failures in a row: none for 0, and then doubling up to a cap."""
    return min(BACKOFF_FIRST_MS << min(failures - 1, 16), BACKOFF_MAX_MS) if failures > 0 else 0


def clipped(text: str) -> str:
    """Return as much of a text for people as a row may hold."""
    return text if len(text) <= TEXT_CHARS_MAX else text[: TEXT_CHARS_MAX - 3] + "..."
