"""The only place where a command changes its own environment variables, for code that cannot be given an argument.

docs/decisions/machines.md says which code that is. All other code is passed a `ClusterChoice`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from loggos.client.files.credentials import PROFILE_VARIABLE
from loggos.client.resolver.target import CLUSTER_VARIABLE


@contextmanager
def exported(variables: Mapping[str, str]) -> Iterator[None]:
    """Set the `variables` of a `ClusterChoice` within the block, and restore the former cluster and profile afterwards."""
    names = (CLUSTER_VARIABLE, PROFILE_VARIABLE)
    former = {name: os.environ[name] for name in names if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in names:
            os.environ.pop(name, None)
        os.environ.update(former)


def export_job_cluster(hosts: str) -> None:
    """Make `hosts` the cluster for a submitted job's URLs, which name no address, until the enclosing `exported` ends."""
    os.environ[CLUSTER_VARIABLE] = hosts


def export_jobs_directory(directory: Path) -> None:
    """Set the absolute directory of jobs, so that a job's code and its workers find it after the working directory changes."""
    os.environ["LOGGOS_JOBS"] = str(directory)
