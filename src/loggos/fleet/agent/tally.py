"""Collects the request counts of a service's replicas from the reverse proxies of all nodes, for trials and health checks.

Each proxy reports cumulative counts of succeeded, failed and unanswered requests. This module turns them into a `Sample`, which
covers a period. A *trial* is the step of a rollout that compares the sample of a new replica with that of the old ones.

A replica is *full* if it can take no further request while some wait in a proxy. `context` is the local agent. Each agent holds
the reports of its own node's proxies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from loggos.base.addresses import join_address
from loggos.fleet.agent.agent import Agent
from loggos.fleet.agent.endpoints import OUTCOMES
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.agent.patience import Load, patience_s
from loggos.fleet.managed.names import PROXY
from loggos.fleet.rules.trials import STALL_MS, Pace, Sample
from loggos.fleet.state.table_rows import Task
from loggos.protocols.service_watch import Outcomes

# The timeout for the reply of another node's agent.
REPLY_S: Final = 1.0

Reports = dict[str, dict[str, Outcomes]]  # by proxy and address


async def reports_of(context: Agent, service: str) -> Reports:
    """Return the counts of a service's replicas from all live nodes."""

    async def ask(node: int) -> Reports:
        try:
            return await context.ask(node, OUTCOMES, service, Reports, REPLY_S)
        except AgentUnreachableError:
            return {}  # the counts are cumulative, so the next reply makes up for this one

    replies = await asyncio.gather(*(ask(node.node) for node in context.machine.nodes if node.is_live))
    return {proxy: counts for reply in replies for proxy, counts in reply.items()}


def _add(sample: Sample, now: Outcomes, before: Outcomes) -> None:
    """Add what one proxy has counted of one replica between two reports."""
    sample.succeeded += max(now.succeeded - before.succeeded, 0)
    sample.failed += max(now.failed - before.failed, 0)
    sample.unanswered += max(now.unanswered - before.unanswered, 0)
    sample.waiting_ms = max(sample.waiting_ms, now.waiting_ms)
    # The proxy's limit for a single page can hold requests back even from an idle replica, so `is_full` alone is not enough.
    sample.is_full |= now.is_full and now.waiting_ms > 0
    # `lacks_queue` means that a proxy has sent requests to the replica without limiting their number.
    sample.lacks_queue |= not now.has_queue and now != before


class Tally:
    """Adds up the proxies' cumulative counts from their first reports on, so that both samples cover the same time.

    `new_addresses` are those of one replica, or of all that are tried together. `growth` is the number of new replicas that take
    the place of one old replica.
    """

    def __init__(self, new_addresses: Collection[str], old_addresses: Collection[str], growth: float = 1.0) -> None:
        self.new = Sample()
        self.old = Sample(replicas=len(old_addresses) * growth)
        self.pace = Pace()
        self.was_overloaded = False  # an old replica has been full
        self._samples = dict.fromkeys(old_addresses, self.old) | dict.fromkeys(new_addresses, self.new)
        self._last: Reports = {}
        self._last_s = 0.0
        self._first_unanswered_s = 0.0

    def add(self, reports: Reports, now_s: float = 0.0) -> None:
        """Add what the proxies have counted since their previous reports."""
        new = self.new
        old = self.old
        unanswered_before = new.unanswered
        new_succeeded_before = new.succeeded
        old_succeeded_before = old.succeeded
        was_full = new.is_full
        self._add_counts(reports)
        self.was_overloaded |= old.is_full

        # The pace compares the throughput of the new replica with an old one's, while the new one has all the work it can take.
        if was_full and new.is_full and old.replicas:
            per_old_replica = (old.succeeded - old_succeeded_before) / old.replicas
            self.pace.add(now_s - self._last_s, new.succeeded - new_succeeded_before, per_old_replica)
        self._last_s = now_s

        # Unanswered requests that all fall within STALL_MS are a single stall.
        if new.unanswered > unanswered_before:
            if not unanswered_before:
                self._first_unanswered_s = now_s
            new.is_one_stall = now_s - self._first_unanswered_s < STALL_MS / 1000

    def _add_counts(self, reports: Reports) -> None:
        """Add each proxy's counts since its previous report to the two samples. A proxy's first report is only the baseline."""
        for sample in self.new, self.old:  # These two fields describe the present, and are not cumulative.
            sample.waiting_ms = 0
            sample.is_full = False
        for proxy, counts in reports.items():
            earlier = self._last.get(proxy, counts)
            for address, sample in self._samples.items():
                _add(sample, counts.get(address, Outcomes()), earlier.get(address, Outcomes()))
        self._last.update(reports)


class ReplicaRequests:
    """The requests that the proxies send to the `port` of one replica."""

    def __init__(self, context: Agent, task: Task, port: int) -> None:
        self._context = context
        self._task = task
        self._port = port
        self._last: dict[str, Outcomes] = {}  # by proxy

    async def since_last_call(self) -> Sample:
        """Return the counts since the previous call, or at first all of them."""
        sample = Sample()
        node = self._context.machine.nodes.get(self._task.node)
        if node is None:
            return sample
        address = join_address(node.offer.host, self._port)
        for proxy, counts in (await reports_of(self._context, self._task.workload)).items():
            now = counts.get(address, Outcomes())
            _add(sample, now, self._last.get(proxy, Outcomes()))
            self._last[proxy] = now
        return sample


def load_of(context: Agent, task: Task, port: int) -> Load:
    """Return what a health check needs in order to tell a busy replica from a hung one: its request counts, and a time limit."""
    machine = context.machine
    # `silence_ms` is the service's `request_timeout`. If that is not set, the proxy's own setting applies.
    timeout_ms = machine.spec_of(task).silence_ms
    proxy = machine.workloads.get(PROXY)
    if not timeout_ms and proxy is not None:
        timeout_ms = machine.spec_of(proxy).silence_ms
    requests = ReplicaRequests(context, task, port)
    return Load(requests.since_last_call, context.env.spawner, patience_s(timeout_ms))
