"""Publishes the replicas of services to proxies and pools, and releases a draining task once they have let go of it (F8).

A watcher has let go of a task when it has taken up a listing from after the task began to drain, and reports no request on it.
Each agent speaks for its own watchers only. The controller stops the task when all live agents have released it.

Watchers are kept in memory. So an agent that has just started releases nothing until its watchers have had time to come back.
They may have moved to another agent instead, which then withdraws its own release.

A proxy reports its traffic with each call, and so not during a poll. Before a sample, the agent ends the proxies' polls and waits
for their next calls. Otherwise requests would be counted up to a whole poll later than the CPU that they used.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.base.addresses import join_address
from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.agent.private_sites import is_unindexed, locked, without_passwords
from loggos.fleet.agent.serving_revisions import asset_keys, serving_revisions
from loggos.fleet.agent.shifts import Shifts
from loggos.fleet.choices.listings import page_listings
from loggos.fleet.managed.names import PROXY
from loggos.fleet.managed.registry import built_in
from loggos.fleet.rules.buckets import bucket_listings
from loggos.fleet.rules.overlap import held_back
from loggos.fleet.rules.route_owners import claims, site_of, site_owners
from loggos.fleet.specs.bounds import WORKLOADS_MAX
from loggos.fleet.specs.route_options import redirect_target
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.commands import Release
from loggos.fleet.state.table_rows import Task, TaskState, Workload
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.node.registrations.state_machine import Location
from loggos.protocols.api.rights import FleetRight
from loggos.protocols.service_watch import (
    REPORTED_SERVICES_MAX,
    SERVICE_WATCH,
    WAIT_MS_MAX,
    Listing,
    Outcomes,
    Replica,
    RequestRate,
    ServiceListing,
    Traffic,
    Watch,
)
from loggos.security.grants import Principal
from loggos.security.task_logins import WORKLOAD_SUFFIX

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

CLOSED_PORTS: Final = "closed_ports"  # the name of the request between agents
OUTCOMES: Final = "outcomes"  # the request between agents for the counts of a service's replicas
RETURN_S: Final = 3.0  # after the agent's start; a watcher that has no agent tries every second
VANISH_S: Final = 5.0  # from a reply until a watcher that has not called again is forgotten
MOVE_S: Final = 4.0  # from the end of its poll until a watcher whose reply was lost has given up and called another agent
RECHECK_S: Final = 1.0  # while a task is unreleased, for watchers that vanish and proposals that fail
IDLE_S: Final = 60.0
LISTING_S: Final = 60.0  # for which a listing is reused while the log stands still; its assets expire with the time
REPORT_S: Final = 0.2  # for the proxies' calls before a sample; less than the autoscaler waits for that sample
WATCHERS_MAX: Final = 1_000  # each holds a connection, and costs a listing for each change
BUCKET_MAX: Final = 400  # of latencies; it stands for decades
ADDED_MAX: Final = 1 << 30  # requests in one bucket between two calls; sums of more could overflow the 64 bits of the history
APPLICATION_BODY_BYTES_MAX: Final = 256 << 20  # by default; an upload of this size is always buffered
_LISTED: Final = (TaskState.RUNNING, TaskState.DRAINING, TaskState.STOPPING)
assert REPORTED_SERVICES_MAX == 2 * WORKLOADS_MAX  # The protocol cannot import the fleet's bound.


@dataclass(slots=True)
class _Watcher:
    """A watcher's last call, and what it was last sent: the listing, and the tasks that were draining then."""

    call: Watch
    vanishes_s: float = inf
    sent: Listing | None = None
    sent_draining: list[int] = field(default_factory=list)
    next_call: asyncio.Future[None] | None = None  # from when a sample asks for that call until it arrives

    def holds(self, task: Task) -> bool:
        """Return whether the watcher has a request on a draining task, or may still send one."""
        is_concerned = self.call.service in ("", task.workload)
        return is_concerned and (self.call.index < task.term or task.id in self.call.holding)


class Endpoints:
    """The agent's component that serves `service.watch`, ends drains, and adds up the traffic that its proxies report."""

    def __init__(self, context: Agent, cluster_id: int = 0) -> None:
        self._context = context
        self._cluster_id = f"{cluster_id:x}"
        self._watchers: dict[str, _Watcher] = {}
        self._listed: tuple[object, tuple[ServiceListing, ...]] = (None, ())
        self._traffic: dict[str, Traffic] = {}
        self.shifts = Shifts(context)
        self._proxy_polls: dict[asyncio.Timeout, None] = {}  # each ends a poll's wait when it is rescheduled
        self._releasing: dict[int, None] = {}  # the tasks whose Release is in flight
        self._releases_from_s = self._now_s() + RETURN_S
        self.routes: Routes = route_table(serve(SERVICE_WATCH, self._watch))
        context.answer(OUTCOMES, str, self._outcomes)
        context.answer(CLOSED_PORTS, list[int], self._closed_ports)
        context.env.spawner.spawn(self._keep_releasing(), "endpoints")

    def traffic(self) -> dict[str, Traffic]:
        """Return what this agent's proxies have counted since the agent started, for the services that one of them routes."""
        self._forget_vanished()
        reported = {name: None for watcher in self._watchers.values() for name in watcher.call.traffic}
        return {name: self._traffic[name] for name in reported if name in self._traffic}

    async def collect_traffic(self, timeout_s: float = REPORT_S) -> dict[str, Traffic]:
        """Have the proxies report, and return `traffic`. A report that takes over `timeout_s` counts towards the next result."""
        self._forget_vanished()
        calls = []
        for watcher in self._watchers.values():
            if watcher.call.traffic:
                watcher.next_call = watcher.next_call or asyncio.get_running_loop().create_future()
                calls.append(watcher.next_call)
        for poll in self._proxy_polls:
            if not poll.expired():
                poll.reschedule(0)
        if calls:
            await asyncio.wait(calls, timeout=timeout_s)
        return self.traffic()

    def reports(self, service: str) -> list[Traffic]:
        """Return the last report of each of this agent's proxies that routes a service."""
        return [watcher.call.traffic[service] for watcher in self._watchers.values() if service in watcher.call.traffic]

    async def _outcomes(self, service: str) -> dict[str, dict[str, Outcomes]]:
        """Return the current counts of a service's replicas, by proxy and address."""
        await self.collect_traffic()
        calls = (watcher.call for watcher in self._watchers.values())
        workload = self._context.machine.workloads.get(service)
        is_set_by_hand = workload is not None and self._context.machine.spec_of(workload).concurrency != 0
        reports = {call.watcher: call.traffic[service] for call in calls if service in call.traffic}
        return {proxy: _outcomes_of(traffic, is_set_by_hand) for proxy, traffic in reports.items()}

    async def _closed_ports(self, ports: list[int]) -> dict[int, str]:
        """Return why this agent's proxies cannot listen on some of these ports."""
        await self.collect_traffic()
        reports = (traffic.closed_ports for watcher in self._watchers.values() for traffic in watcher.call.traffic.values())
        return {port: reason for closed in reports for port, reason in closed.items() if port in ports}

    def _now_s(self) -> float:
        return self._context.env.clock.monotonic()

    # --- watchers ---------------------------------------------------------------------------------------------------------------

    async def _watch(self, caller: Call, call: Watch) -> Listing:
        """Record a watcher's report, and return the listing once it has news for the watcher, or after `wait_ms`."""
        call = _with_trusted_traffic(call, caller.principal)
        watcher = self._record(call)
        deadline_s = self._now_s() + min(call.wait_ms, WAIT_MS_MAX) / 1000
        try:
            while True:
                draining = [task.id for task in self._release_drained() if call.service in ("", task.workload)]
                listing = self._listing(call.service, is_live=caller.is_current and self._context.is_in_touch)
                listing = self.shifts.added_to(listing, call.traffic)
                if not (caller.principal.is_unrestricted or _is_proxy(caller.principal)):
                    listing = replace(listing, services=without_passwords(listing.services))
                left_s = deadline_s - self._now_s()
                if left_s <= 0 or watcher.next_call is not None or _has_news(watcher, listing, draining):
                    watcher.sent = listing
                    watcher.sent_draining = draining
                    return listing
                await (self._wait_as_proxy(left_s) if call.traffic else self._context.changed(left_s))
        finally:
            if watcher.call is call:
                watcher.vanishes_s = max(self._now_s() + VANISH_S, deadline_s + MOVE_S)

    async def _wait_as_proxy(self, timeout_s: float) -> None:
        """Wait for a change of the fleet, or for `collect_traffic`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as poll:
                self._proxy_polls[poll] = None
                try:
                    await self._context.changed(timeout_s)
                finally:
                    del self._proxy_polls[poll]

    def _record(self, call: Watch) -> _Watcher:
        self._forget_vanished()
        watcher = self._watchers.get(call.watcher)
        if watcher is None:
            if len(self._watchers) >= WATCHERS_MAX:
                raise ApiError(f"this agent has {WATCHERS_MAX} watchers: share one pool for each service in a process", 503)
            watcher = self._watchers[call.watcher] = _Watcher(call)
        elif call.sequence <= watcher.call.sequence:
            return _Watcher(call)  # a call that its watcher has given up arrived late
        # After a gap in the sequence, another agent may have counted the difference.
        self._count(call.traffic, watcher.call.traffic if call.sequence == watcher.call.sequence + 1 else call.traffic)
        self.shifts.take_reports(call.traffic)
        watcher.call = call
        watcher.vanishes_s = inf
        if watcher.next_call is not None:
            watcher.next_call.set_result(None)
            watcher.next_call = None
        if call.is_leaving:
            del self._watchers[call.watcher]
        return watcher

    def _count(self, reported: dict[str, Traffic], earlier: dict[str, Traffic]) -> None:
        workloads = self._context.machine.workloads
        totals = {name: total for name, total in self._traffic.items() if name in workloads}
        for name, traffic in reported.items():
            added = traffic.since(earlier.get(name, Traffic()))
            is_plausible = max(added.latency.values(), default=0) <= ADDED_MAX
            if name in workloads and is_plausible and all(0 <= bucket <= BUCKET_MAX for bucket in traffic.latency):
                totals[name] = totals.get(name, Traffic()).plus(added)
        self._traffic = totals

    def _forget_vanished(self) -> None:
        now_s = self._now_s()
        self._watchers = {name: watcher for name, watcher in self._watchers.items() if watcher.vanishes_s > now_s}

    # --- listings ---------------------------------------------------------------------------------------------------------------

    def _listing(self, name: str, *, is_live: bool) -> Listing:
        key = (name, self._context.log.index, self._now_s() // LISTING_S)
        if self._listed[0] != key:  # each sample makes the proxy call again
            self._listed = (key, self._services(name))
        return Listing(self._context.log.index, self._listed[1], is_live, self._cluster_id)

    def _services(self, name: str) -> tuple[ServiceListing, ...]:
        machine = self._context.machine
        workloads = [machine.workloads.get(name)] if name else list(machine.workloads)
        services = [
            self._service(workload)
            for workload in workloads
            if workload is not None and machine.spec_of(workload).kind is Kind.SERVICE
        ]
        if not name:
            services = [*self._with_claims(services), *bucket_listings(machine, self._context.members), *page_listings(machine)]
        return tuple(locked(self._context, each) for each in services)

    def _with_claims(self, services: list[ServiceListing]) -> list[ServiceListing]:
        """Reserve the routes that are claimed but not served, and drop those whose hosts have passed to another application."""
        machine = self._context.machine
        owners = {site: spec.application for site, spec in site_owners(machine).items()}

        def owned(routes: tuple[str, ...], application: str) -> tuple[str, ...]:
            return tuple(route for route in routes if owners.get(site_of(route), application) == application)

        listed = {each.name: replace(each, routes=owned(each.routes, each.application)) for each in services}
        served = {site_of(route) for each in listed.values() for route in each.routes}
        for spec, _ in claims(machine):
            each = listed.get(spec.name, ServiceListing(spec.name, application=spec.application))
            row = machine.workloads.get(spec.name)
            is_paused = row is not None and row.is_stopped and not row.is_removed and self._has_been_released(row, spec)
            for route in owned(spec.claimed, spec.application):
                # A path that a release adds or removes is meanwhile served by the rest of its host.
                if route not in each.reserved and (is_paused or site_of(route) not in served):
                    listed[spec.name] = each = replace(each, reserved=(*each.reserved, route))
        return list(listed.values())

    def _has_been_released(self, workload: Workload, spec: WorkloadSpec) -> bool:
        """Return whether a workload has served, other than in a release that failed."""
        machine = self._context.machine
        if (application := machine.applications.get(spec.application)) is None:
            return bool(workload.stable)
        good = machine.releases.get((application.name, application.good))
        return good is not None and workload.name in dict(good.members)

    def _service(self, workload: Workload) -> ServiceListing:
        machine = self._context.machine
        spec = machine.spec_of(workload)
        stable = machine.revisions.get((workload.name, workload.stable))
        # An added path is taken from the rest of its host only once a replica serves it.
        settled = [route for route in spec.routes if "/" not in route or (stable and route in stable.spec.routes)]
        routes = dict.fromkeys(() if workload.is_stopped else settled)
        replicas = []
        revisions = serving_revisions(machine, workload)
        keys = asset_keys(machine, workload, self._context.env.clock.wall_ms())
        held = held_back(machine, workload.name)
        for task in machine.open_tasks_of(workload.name):
            node = machine.nodes.get(task.node)
            if task.state not in _LISTED or not task.port or node is None:
                continue
            address = join_address(node.offer.host, task.port)
            is_draining = task.state is TaskState.DRAINING
            labels = dict(node.offer.labels)
            zone = Location(zone=labels.get("zone", ""), region=labels.get("region", "")).full_zone
            revision = revisions.get(task.revision, 0)
            key = keys.get(task.revision, "")
            is_silent = not node.sees_tasks
            is_published = task.is_published and task.id not in held
            replicas.append(Replica(address, task.id, is_published, is_silent, is_draining, zone, revision, key, node.is_gone))
            if is_published:  # an earlier revision keeps its routes for as long as it serves
                routes.update(dict.fromkeys(machine.spec_of(task).routes))
        proxy = machine.workloads.get(PROXY)
        defaults = machine.spec_of(proxy) if proxy is not None else spec
        can_move = not (spec.is_exclusive or spec.volumes or spec.is_on_every_node)  # A singleton waits for its lease.
        return ServiceListing(
            workload.name,
            tuple(replicas),
            tuple(routes),
            spec.policy or defaults.policy,
            spec.application,
            body_bytes_max=spec.body_bytes_max or defaults.body_bytes_max or APPLICATION_BODY_BYTES_MAX * bool(spec.application),
            silence_ms=spec.silence_ms or defaults.silence_ms,
            streams_uploads=spec.streams_uploads,
            latency_ms=spec.objective.latency_ms if spec.objective else 0,
            revisions=tuple(dict.fromkeys(revisions.values())),
            asset_keys=tuple(dict.fromkeys(keys.values())),
            is_uncompressed=spec.is_uncompressed,
            is_sticky=spec.is_sticky,
            rate=RequestRate(spec.rate.requests, spec.rate.period_s, spec.rate.burst) if spec.rate else None,
            redirects=() if workload.is_stopped else tuple((host, redirect_target(spec)) for host in spec.redirected),
            concurrency=spec.concurrency,
            streams_responses=spec.streams_responses,
            is_unindexed=is_unindexed(machine, spec),
            expects_successor=can_move and any(each.is_gone for each in replicas),
        )

    # --- drains -----------------------------------------------------------------------------------------------------------------

    async def _keep_releasing(self) -> None:
        while True:
            await self._context.changed(RECHECK_S if self._release_drained() else IDLE_S)

    def _release_drained(self) -> list[Task]:
        """Propose to release the draining tasks that no watcher holds. Return all that this node has yet to release."""
        context = self._context
        draining = context.machine.tasks_in(TaskState.DRAINING)
        if draining:
            self._forget_vanished()
        unreleased = []
        for task in draining:
            holders = [watcher for watcher in self._watchers.values() if watcher.holds(task)]
            if context.config.id not in task.released_by:
                unreleased.append(task)
                if not holders and self._now_s() >= self._releases_from_s:
                    self._propose_release(task, is_withdrawn=False)
            elif any(watcher.call.index for watcher in holders):  # one without a listing cannot have used the task
                unreleased.append(task)
                self._propose_release(task, is_withdrawn=True)
        return unreleased

    def _propose_release(self, task: Task, *, is_withdrawn: bool) -> None:
        context = self._context
        if context.epoch and task.id not in self._releasing:
            self._releasing[task.id] = None
            context.env.spawner.spawn(self._release(Release(context.config.id, context.epoch, task.id, is_withdrawn)), "release")

    async def _release(self, command: Release) -> None:
        try:
            await self._context.propose(command)
        finally:
            del self._releasing[command.task]


def _outcomes_of(traffic: Traffic, is_set_by_hand: bool) -> dict[str, Outcomes]:
    """Return one proxy's counts by address. A limit that is set by hand may be too high to keep the queue in the proxy."""
    has_queue = traffic.has_queue and not is_set_by_hand
    return {address: replace(each, has_queue=has_queue) for address, each in traffic.replicas.items()}


def _is_proxy(caller: Principal) -> bool:
    return caller.name.endswith(WORKLOAD_SUFFIX) and built_in(caller.name.removesuffix(WORKLOAD_SUFFIX)).serves_routes


def _with_trusted_traffic(call: Watch, caller: Principal) -> Watch:
    """Return a call without the traffic that its caller may not report. The autoscaler acts on it, so reporting is scaling."""
    if _is_proxy(caller):
        return call
    return replace(call, traffic={name: each for name, each in call.traffic.items() if allows(caller, FleetRight.SUBMIT, name)})


def _has_news(watcher: _Watcher, listing: Listing, draining: list[int]) -> bool:
    """Return whether a watcher should get `listing` at once.

    A task that was unready before it began to drain changes no listing, but its release still needs a later index.
    """
    if listing.index < watcher.call.index:
        return False  # the watcher comes from an agent that was further ahead
    if watcher.sent is None or watcher.sent.index != watcher.call.index:
        return True
    has_changed = listing.services != watcher.sent.services or listing.is_live != watcher.sent.is_live
    return has_changed or any(task not in watcher.sent_draining for task in draining)
