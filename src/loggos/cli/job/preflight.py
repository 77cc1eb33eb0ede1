"""Checks that a job's cluster responds, before the job's own client would retry for a long time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any

from loggos.cli.probe import require_sign_in
from loggos.jobs.ledger.local import LocalBackend
from loggos.jobs.runner import cluster_of


def check_ledger_cluster(job: str, cluster: str, profile_path: str = "") -> None:
    """Raise UnreachableError if the cluster that stores a job's state does not respond. `job` is its id, or "" without one."""
    if job:
        with closing(LocalBackend()) as local:
            cluster = "" if job in local.jobs() else cluster or local.cluster_jobs().get(job, "")
    if cluster:
        from loggos.security.profile import find_profile

        require_sign_in(cluster, find_profile(profile_path))


def check_run_cluster(inputs: Sequence[str], output: str, settings: Mapping[str, Any]) -> None:
    """Raise UnreachableError if a job with these paths and settings needs a cluster that does not respond."""
    urls = [output, *inputs, *settings.get("side_files", {}).values()]
    check_ledger_cluster(settings.get("id", ""), settings.get("cluster") or cluster_of(urls))
