"""The commands of a revert that keeps the current secrets and restrictions.

They carry the specifications that api/reverts.py has computed, so that its rules can change without changing how a journal
replays. Each names the state that the proposer has seen, and is rejected if that has changed.
"""

from __future__ import annotations

from loggos.base.state_machine import Command
from loggos.fleet.specs.workloads import WorkloadSpec


class RestoreRelease(Command, frozen=True, tag=170):
    """Makes a release that stands for the earlier `release`, and returns its number. The proposer has seen release `latest`.

    `specs` are those of the members, with only the secrets that they list.
    """

    name: str
    release: int
    latest: int
    specs: tuple[WorkloadSpec, ...]
    user: str = ""
    secrets: tuple[tuple[str, int], ...] = ()  # the versions that become the current ones; 0 removes a secret


class RestoreRevision(Command, frozen=True, tag=171):
    """Gives a workload outside applications `spec`, which stands for the earlier `revision`, and returns the new number.

    The proposer has seen the workload at revision `latest`.
    """

    spec: WorkloadSpec
    revision: int
    latest: int
    user: str = ""
