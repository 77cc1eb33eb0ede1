"""How the processes of a job that `loggos job submit` has started know that, and what differs for them.

Such a job moves between nodes, so its URLs name no address, and mean the cluster of the task that uses them. Its tasks receive
the key of that one job as a secret, and never the user's own key.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from loggos.jobs.records import JobError

JOB_VARIABLE: Final = "LOGGOS_JOB"  # the job's id
KEY_VARIABLE: Final = "LOGGOS_JOB_KEY"  # the name of the file in $LOGGOS_SECRETS that has the job's key
WORKLOAD_NOTE: Final = "workload"  # beside the ledger of a submitted job: the name of its coordinator's workload


def is_submitted(job: str) -> bool:
    """Return whether this process belongs to a fleet task that `loggos job submit` has started for this job."""
    return os.environ.get(JOB_VARIABLE) == job and KEY_VARIABLE in os.environ


def delivered_key() -> bytes:
    """Return the key of the submitted job that this process belongs to. Raises JobError if it is not readable."""
    try:
        return Path(os.environ["LOGGOS_SECRETS"], os.environ[KEY_VARIABLE]).read_bytes()
    except (KeyError, OSError):
        raise JobError(f"this process has ${KEY_VARIABLE}, but not that secret: start it with `loggos job submit`") from None
