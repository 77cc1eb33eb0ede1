"""The routes that submit, change and show workloads."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from loggos.base.errors import LoggosError
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.agent.calls import Routes, allows, commit, require, require_submit
from loggos.fleet.agent.holds import holds_of
from loggos.fleet.agent.schedules import check_cron, next_due
from loggos.fleet.api.admission import (
    foreign_volumes,
    impossible_resources,
    renamed_volumes,
    require_hosts,
    require_removable,
    require_right_to_lose,
    require_rights,
    require_rights_to_run,
    takeover_advice,
    with_inherited_roles,
)
from loggos.fleet.api.applications import WATCH_PAUSE_S, ApplicationApi
from loggos.fleet.api.apply_checks import ApplyCheck, NeedsCheck, apply_after_checks, require_needs
from loggos.fleet.api.choices import with_choices, with_warnings
from loggos.fleet.api.data_guard import describe_loss, ended_by_submission, require_nothing_lost
from loggos.fleet.api.endpoints.workloads import (
    FLEET_APPLY,
    FLEET_LIST,
    FLEET_NODE,
    FLEET_RESTART,
    FLEET_REVERT,
    FLEET_REVISIONS,
    FLEET_SCALE,
    FLEET_SHOW,
    FLEET_START,
    FLEET_STOP,
    FLEET_STOP_SCHEDULE,
    PROXY_ENTRANCE,
    ListWorkloads,
    Named,
    OfNode,
    RestartTarget,
    RevertTo,
    Scaled,
    SetReplicas,
    StartedRun,
    StopWorkload,
    Submit,
)
from loggos.fleet.api.environments import Variation
from loggos.fleet.api.live_findings import with_live_findings
from loggos.fleet.api.reverts import plan_revision, restored_security, revision_command
from loggos.fleet.api.settings import differences
from loggos.fleet.api.status import details_of, status_of, task_view, with_hold
from loggos.fleet.api.views import (
    Applied,
    Details,
    Listing,
    NodeDetails,
    PlacedTask,
    Refusal,
    RevisionDetails,
    Submission,
    Takeover,
)
from loggos.fleet.api.withheld_secrets import withheld_warnings, withhold_secrets
from loggos.fleet.api.workload_rows import find_rows, named_application, rows_of
from loggos.fleet.fleet_file.levels import needed_level
from loggos.fleet.machine.handlers.workloads import RejectedKeyError
from loggos.fleet.managed.names import PROXY
from loggos.fleet.managed.proxy.service import changed_options
from loggos.fleet.managed.registry import BUILT_IN, is_database
from loggos.fleet.proxy.needed import missing_proxy
from loggos.fleet.proxy.origins import Entrance, entrance_at
from loggos.fleet.rules.buckets import public_changes
from loggos.fleet.rules.early_installs import early_installs
from loggos.fleet.rules.projects import is_same_project, merged
from loggos.fleet.rules.releases import declared_replicas, left_out, needs_command, owned_names, owners_term
from loggos.fleet.rules.route_owners import site_owners
from loggos.fleet.rules.takeovers import takeovers_from
from loggos.fleet.rules.volume_backups import differs_only_in_backups, with_default_backups
from loggos.fleet.specs.bounds import APPLY_SPECS_MAX
from loggos.fleet.specs.levels import KEPT_RUN_LEVEL, VOLUME_BACKUP_LEVEL
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import (
    Deploy,
    Project,
    is_release_command,
    is_released,
    prefix_of,
    scope_of,
)
from loggos.fleet.state.commands import Apply, Restart, Scale, StartRun, Stop, StopSchedule
from loggos.fleet.state.table_rows import Workload
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.node.feature_levels import level_not_active_error
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent


def _changed_by(arguments: Submit, specs: Sequence[WorkloadSpec], outlook: Submission) -> list[WorkloadSpec]:
    """Return the specifications whose needs are checked. What stays as it is must not hold up the release of anything else."""
    changing = {each.name for each in outlook.workloads if each.action != "unchanged"}
    is_before_upload = arguments.is_dry_run and not arguments.predicts_loss  # so the code that may bring a program is missing
    return [spec for spec in specs if spec.name in changing and (is_database(spec) or not is_before_upload)]


class WorkloadApi:
    """Serves the routes `fleet.*` and `app.*`, except for logs. Every change is written to the audit log.

    `apply_checks` precede each submission, and `needs_check` also each revert. The agent's process sets them, since they need the
    components of its host.
    """

    def __init__(self, context: Agent) -> None:
        self._context = context
        self.apply_checks: Sequence[ApplyCheck] = ()
        self.needs_check: NeedsCheck | None = None
        self.routes: Routes = route_table(
            serve(FLEET_LIST, self._list),
            serve(FLEET_SHOW, self._show),
            serve(FLEET_REVISIONS, self._revisions),
            serve(FLEET_NODE, self._node),
            serve(PROXY_ENTRANCE, self._entrance),
            serve(FLEET_APPLY, self._check_and_apply),
            serve(FLEET_SCALE, self._scale),
            serve(FLEET_REVERT, self._revert),
            serve(FLEET_STOP, self._stop),
            serve(FLEET_STOP_SCHEDULE, self._stop_schedule),
            serve(FLEET_START, self._start),
            serve(FLEET_RESTART, self._restart),
        )
        self.routes |= ApplicationApi(context, self._check_needs).routes

    # --- reading -------------------------------------------------------------------------------------------------------------

    async def _list(self, call: Call, arguments: ListWorkloads) -> Listing:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + arguments.wait_ms / 1000
        names = frozenset(arguments.names)
        listing = self._listing(call, names)
        while listing.version == arguments.after and loop.time() < deadline_s:
            await self._context.changed(deadline_s - loop.time())
            await asyncio.sleep(WATCH_PAUSE_S)
            listing = self._listing(call, names)
        if arguments.wait_ms:  # a long poll follows only the tables
            return listing
        holds = await holds_of(self._context, [each.name for each in listing.workloads])
        statuses = [with_hold(one, holds.get(one.name)) for one in listing.workloads]
        if not arguments.with_live_findings:
            return msgspec.structs.replace(listing, workloads=tuple(statuses))
        return msgspec.structs.replace(listing, workloads=await with_live_findings(self._context, call, statuses))

    def _listing(self, call: Call, names: frozenset[str]) -> Listing:
        machine, wall_ms = self._context.machine, self._context.env.clock.wall_ms()
        # Any deployer's apply can start the proxy, and then has to learn whether that has failed.
        followed = names & {PROXY} if allows(call.principal, FleetRight.DEPLOY) else ()
        asked = [name for name in sorted(machine.workloads.keys()) if name in names or not names]
        chosen = [machine.workloads[name] for name in asked if name in followed or allows(call.principal, FleetRight.VIEW, name)]
        statuses = tuple(status_of(rows_of(machine, workload), wall_ms) for workload in chosen)
        return Listing(statuses, zlib.crc32(msgspec.msgpack.encode(statuses)) + 1, call.is_current)

    async def _entrance(self, call: Call, _: Arguments) -> Entrance:
        machine = self._context.machine
        ready = [task for task in machine.open_tasks_of(PROXY) if task.is_published and machine.nodes[task.node].sees_tasks]
        if not ready:
            return Entrance()
        task = min(ready, key=lambda each: each.node)
        offer = machine.nodes[task.node].offer
        return entrance_at(machine.spec_of(task), task.port, offer, self._context.section.proxy_all_interfaces)

    async def _show(self, call: Call, arguments: Named) -> Details:
        rows = find_rows(self._context.machine, call, arguments.name)
        wall_ms = self._context.env.clock.wall_ms()
        cron, zone = rows.spec.cron, rows.spec.zone
        is_scheduled = cron and not rows.workload.is_stopped and not check_cron(cron, zone)  # this node may lack the zone
        due_ms = next_due(cron, zone, wall_ms) if is_scheduled else 0
        details = details_of(rows, wall_ms, next_due_wall_ms=due_ms or 0, is_current=call.is_current)
        holds = await holds_of(self._context, [rows.name])
        (status,) = await with_live_findings(self._context, call, [with_hold(details.status, holds.get(rows.name))])
        return msgspec.structs.replace(details, status=status)

    async def _revisions(self, call: Call, arguments: Named) -> list[RevisionDetails]:
        revisions = list(find_rows(self._context.machine, call, arguments.name).revisions.values())
        found = []
        for before, each in zip([None, *revisions], revisions, strict=False):
            compared_with = before.number if before else 0
            changed = tuple(differences(before.spec, each.spec)) if before else ()
            found.append(RevisionDetails(each.number, each.user, each.wall_ms, each.has_failed, compared_with, changed))
        return found

    async def _node(self, call: Call, arguments: OfNode) -> NodeDetails:
        machine = self._context.machine
        node = machine.nodes.get(arguments.node)
        if node is None:
            raise ApiError(f"node {arguments.node} runs no tasks: that needs a [fleet] section in its configuration", 404)
        held = [task for task in machine.tasks if task.node == node.node and task.holds_room]
        visible = [task for task in held if allows(call.principal, FleetRight.VIEW, task.workload)]
        rows = {name: rows_of(machine, machine.workloads[name]) for name in dict.fromkeys(task.workload for task in visible)}
        placed = []
        for task in visible:
            own = rows[task.workload]
            resources = own.spec_of(task).resources
            placed.append(PlacedTask(own.name, task_view(own, task), resources.cpu_milli, resources.memory_mib))
        changes = (each for each in takeovers_from(machine, node.node) if allows(call.principal, FleetRight.VIEW, each.workload))
        takeovers = tuple(Takeover(each.workload, each.wall_ms, each.what) for each in changes)
        return NodeDetails(node.offer, tuple(placed), call.is_current, takeovers)

    # --- submitting ----------------------------------------------------------------------------------------------------------

    async def _check_and_apply(self, call: Call, arguments: Submit) -> Submission:
        arguments = msgspec.structs.replace(arguments, specs=tuple(map(with_default_backups, arguments.specs)))
        return await apply_after_checks(self.apply_checks, self._apply, call, arguments)

    async def _apply(self, call: Call, arguments: Submit) -> Submission:
        machine, access = self._context.machine, self._context.access
        for spec in arguments.specs:
            require_rights(access, call, spec)
        require_right_to_lose(self._context, call, arguments.specs, may_replace=arguments.may_replace)
        if routes := [route for spec in arguments.specs for route in spec.proxied]:
            require_hosts(access, call, routes, site_owners(machine))
        for queue in arguments.queues:
            if machine.queues.get(queue.name) != queue:
                require(access, call, FleetRight.DEPLOY, queue.name)
        specs = tuple(with_inherited_roles(spec, call.principal) for spec in arguments.specs)
        specs = withhold_secrets(machine, specs, arguments.environment)
        variation = Variation(self._context, call, arguments)
        arguments = variation.arguments
        project, refusals = self._claim(arguments)
        user = call.principal.name
        command = Deploy((*specs, *missing_proxy(machine, specs)), arguments.queues, user, project, owners_term(machine, specs))
        command = variation.completed(msgspec.structs.replace(command, commit=arguments.commit))
        refusals = refusals or list(variation.refusals(command))
        command = msgspec.structs.replace(command, keeps=arguments.keeps or (), pages=arguments.pages)
        if not arguments.may_replace and not refusals:
            refusals += foreign_volumes(machine, specs, user)
            refusals += renamed_volumes(machine, specs, machine.released_application(specs))
        refusals += impossible_resources(arguments.specs, list(machine.nodes))
        for spec in specs[:APPLY_SPECS_MAX]:  # more are rejected below, and a schedule may take long to check
            refusals += self._setting_refusals(spec)
        if refusals:
            return Submission(refusals=tuple(refusals))
        try:
            stored = machine.checked_deployment(command)
        except RejectedKeyError as error:
            if all(spec.name != error.workload for spec in specs):  # the proxy that was added
                raise
            key = "" if error.workload in BUILT_IN and error.key == "secrets" else error.key  # other keys name its secrets
            return Submission(refusals=(Refusal(error.workload, key, error.reason),))
        submission = self._outlook(stored, command)
        warnings = (*submission.warnings, *variation.warnings(command), *public_changes(machine, stored, submission.removed))
        submission = msgspec.structs.replace(submission, warnings=(*warnings, *withheld_warnings(machine, specs)))
        submission = with_warnings(submission) if arguments.keeps is None else submission
        given = stored[: len(specs)]
        secrets = {secret.name for spec in given for secret in spec.secrets}  # with those that an application implies
        prefixes = {prefix_of(scope) for scope in map(scope_of, secrets) if scope in machine.applications}
        for name in sorted({*secrets, *prefixes, *submission.removed}):
            require(access, call, FleetRight.DEPLOY, name)
        ended = ended_by_submission(machine, stored, submission)
        needs = await self._check_needs(_changed_by(arguments, stored, submission))
        if needs.refusals:
            return Submission(refusals=needs.refusals)
        submission = msgspec.structs.replace(submission, warnings=(*submission.warnings, *needs.warnings))
        if arguments.is_dry_run:
            return await self._with_loss(call, arguments, submission, ended) if arguments.predicts_loss else submission
        await require_nothing_lost(self._context, call, ended, may_discard=arguments.may_discard, wanted=specs)
        return await self._commit(call, command, submission, arguments.may_replace)

    async def _check_needs(self, specs: Sequence[WorkloadSpec]) -> Submission:
        return await self.needs_check(specs) if self.needs_check else Submission()

    async def _with_loss(self, call: Call, arguments: Submit, submission: Submission, ended: Sequence[str]) -> Submission:
        """Add a warning to the result of a dry run if the real one would stop for data outside volumes."""
        loss = await describe_loss(self._context, call, ended, may_discard=arguments.may_discard, wanted=arguments.specs)
        if not loss:
            return submission
        warning = f"without --dry-run, the command would stop, because {loss}"
        return msgspec.structs.replace(submission, warnings=(*submission.warnings, warning))

    def _setting_refusals(self, spec: WorkloadSpec) -> Iterator[Refusal]:
        """Yield a refusal for a schedule that is invalid, and one for a setting that needs a higher feature level."""
        problem = check_cron(spec.cron, spec.zone) if spec.cron else ""
        if problem:
            yield Refusal(spec.name, "cron", problem)
        needed, key = needed_level(spec)
        if key and self._context.log.level < needed:
            yield Refusal(spec.name, key, str(level_not_active_error("this setting", needed, self._context.log.level)))

    async def _commit(self, call: Call, command: Deploy, submission: Submission, may_replace: bool) -> Submission:
        machine, application, applied = self._context.machine, submission.application, submission.workloads
        is_plain = not application and command.project is None
        number = await commit(self._context, Apply(command.specs, command.queues, command.user) if is_plain else command)
        details: dict[str, object] = {"application": application, "release": number} if application else {}
        details |= {"replace": True} if may_replace else {}
        queues = [each.name for each in command.queues]
        self._audit(call, "apply", workloads=[each.name for each in applied], queues=queues, **details)
        revisions = {each.name: row.revision for each in applied if (row := machine.workloads.get(each.name))}
        if release := machine.releases.get((application, number)):
            changing = {each.name for each in applied if each.action in ("created", "updated")}
            revisions |= {name: revision for name, revision in release.members if name in changing}
            for spec in early_installs(machine, release):
                with suppress(CommandRejectedError, LoggosError):  # It only saves time, and the release has been stored.
                    await commit(self._context, Apply((spec,), user=command.user))
        applied = tuple(msgspec.structs.replace(each, revision=revisions.get(each.name, each.revision)) for each in applied)
        return msgspec.structs.replace(submission, workloads=applied, release=number if application else 0)

    def _claim(self, arguments: Submit) -> tuple[Project | None, list[Refusal]]:
        """Return the owner that the workloads get, and a refusal for each that belongs to another project."""
        machine, given = self._context.machine, arguments.project
        if given is None:
            return None, []
        project, refusals = given, []
        for name, workload in owned_names(arguments.specs).items():
            owner, row = machine.owners.get(name), machine.workloads.get(name)
            is_application = name != workload
            is_removed = scope_of(name) not in machine.applications if is_application else row is None or row.is_removed
            has_secrets = is_application and bool(machine.secrets_of(scope_of(name)))
            if owner is None or (is_removed and not has_secrets and not machine.has_volumes(name)):
                continue
            if is_same_project(owner.project, given):
                project = merged(owner.project, project)
            elif not arguments.may_replace:
                what = f"the application {scope_of(name)}" if is_application else name
                advice = "to keep both, give this one its own name in [application]; to replace it, apply with --replace"
                if is_removed and machine.has_volumes(name):
                    what, advice = f"the data in the volumes of {what}", takeover_advice(name)
                elif is_removed:
                    what = f"each secret that {what} has left"
                    advice = f"to use them, apply with --replace; to delete them, run `loggos fleet destroy {scope_of(name)}`"
                refusals.append(Refusal(workload, "", f"{what} belongs to another project, {owner.project.label}: {advice}"))
        return project, refusals

    def _outlook(self, specs: list[WorkloadSpec], command: Deploy) -> Submission:
        machine, user = self._context.machine, command.user
        applied = tuple(with_choices(machine, self._predict(spec, user), spec, command) for spec in specs)
        if not (application := machine.released_application(specs)):
            return Submission(applied)
        own = [spec for spec in specs if is_released(spec)]
        return Submission(
            applied,
            application=application,
            release=machine.repeated_release(application, own, command) or machine.next_release(application),
            is_in_maintenance=application in machine.applications and bool(machine.applications[application].maintenance),
            runs_command=any(is_release_command(spec) and needs_command(machine, spec) for spec in own),
            removed=tuple(left_out(machine, application, (spec.name for spec in own))),
        )

    def _predict(self, spec: WorkloadSpec, user: str) -> Applied:
        machine = self._context.machine
        old = machine.workloads.get(spec.name)
        if old is None:
            application = machine.applications.get(spec.application)
            waiting = machine.reusable_revision(spec, user) if application and application.pending else 0
            if waiting:
                return Applied(spec.name, "unchanged", waiting)  # A release that waits for its command will create it.
            return Applied(spec.name, "created", 1)
        before = machine.spec_of(old)
        changed = tuple(field for field in spec.__struct_fields__ if getattr(spec, field) != getattr(before, field))
        is_amended = self._context.log.level >= VOLUME_BACKUP_LEVEL and differs_only_in_backups(before, spec)
        if is_amended and not machine.needs_revision(old, before, user):
            return Applied(spec.name, "updated", old.revision, changed)
        if machine.needs_revision(old, spec, user):
            revision = machine.revisions_of(spec.name)[-1].number + 1
            return Applied(spec.name, "updated", revision, changed, options=changed_options(before, spec))
        if old.is_stopped:
            return Applied(spec.name, "resumed", old.revision)
        is_scaled = spec.autoscale is None and old.replicas != declared_replicas(spec)
        return Applied(spec.name, "scaled" if is_scaled else "unchanged", old.revision)

    # --- changing ------------------------------------------------------------------------------------------------------------

    async def _scale(self, call: Call, arguments: SetReplicas) -> Scaled:
        rows = find_rows(self._context.machine, call, arguments.name)
        if arguments.replicas > rows.workload.replicas:
            require_rights_to_run(self._context, call, rows.revisions[rows.workload.revision])
        elif arguments.replicas < rows.workload.replicas:
            await require_nothing_lost(self._context, call, [rows.name], may_discard=arguments.may_discard)
        await commit(self._context, Scale(rows.name, arguments.replicas, call.principal.name))
        self._audit(call, "scale", workload=rows.name, replicas=arguments.replicas)
        return {"before": rows.workload.replicas, "replicas": arguments.replicas, "autoscales": rows.spec.autoscale is not None}

    async def _revert(self, call: Call, arguments: RevertTo) -> Applied:
        rows = find_rows(self._context.machine, call, arguments.name)
        if application := rows.spec.application:
            raise ApiError(f"{rows.name} is reverted with its application: run `loggos fleet revert {application}`", 409)
        machine = self._context.machine
        plan = plan_revision(machine, rows.workload, arguments.revision, arguments)
        require_rights_to_run(self._context, call, plan.revisions[0])
        await require_needs(self._check_needs, plan.specs)
        await require_nothing_lost(self._context, call, [rows.name], may_discard=arguments.may_discard)
        command = revision_command(machine, rows.workload, plan, call.principal.name, self._context.log.level)
        number = await commit(self._context, command)
        self._audit(call, "revert", workload=rows.name, revision=plan.number, **restored_security(arguments))
        return Applied(rows.name, "reverted", number, not_reverted=plan.kept_words, restores=plan.number)

    async def _stop(self, call: Call, arguments: StopWorkload) -> None:
        rows = find_rows(self._context.machine, call, arguments.name)
        name = rows.name
        is_own_run = rows.spec.is_temporary and rows.revisions[rows.workload.revision].user == call.principal.name
        if not is_own_run or rows.spec.kind is not Kind.TASK:
            require_submit(self._context, call, name, f"{'remove' if arguments.is_removed else 'stop'} {name}")
        if arguments.is_removed:
            require_removable(self._context.machine, call, name)
        await require_nothing_lost(self._context, call, [name], may_discard=arguments.may_discard)
        await commit(self._context, Stop(name, arguments.is_removed, call.principal.name))
        self._audit(call, "remove" if arguments.is_removed else "stop", workload=name)

    async def _stop_schedule(self, call: Call, arguments: Named) -> None:
        context = self._context
        if context.log.level < KEPT_RUN_LEVEL:
            raise level_not_active_error("`loggos fleet stop --keep-run`", KEPT_RUN_LEVEL, context.log.level)
        name = find_rows(context.machine, call, arguments.name).name
        await commit(context, StopSchedule(name, call.principal.name))
        self._audit(call, "stop", workload=name, keeps_run=True)

    async def _start(self, call: Call, arguments: Named) -> StartedRun:
        rows = find_rows(self._context.machine, call, arguments.name)
        require_rights_to_run(self._context, call, rows.revisions[rows.workload.revision])
        run = await commit(self._context, StartRun(rows.name, user=call.principal.name))
        self._audit(call, "start", workload=rows.name, run=run)
        return {"run": run}

    async def _restart(self, call: Call, arguments: RestartTarget) -> dict[str, list[int]]:
        """Mark replicas, which the controller replaces one by one, and return their ids by service."""
        context = self._context
        services = self._services(call, arguments.target)
        for service in services:
            require_rights_to_run(context, call, context.machine.revisions[service.name, service.revision])
        names = [service.name for service in services]
        await require_nothing_lost(self._context, call, names, may_discard=arguments.may_discard)
        await commit(context, Restart(tuple(names), call.principal.name))
        self._audit(call, "restart", workloads=names)
        return {name: [task.id for task in context.machine.open_tasks_of(name) if task.renewal] for name in names}

    def _services(self, call: Call, name: str) -> list[Workload]:
        """Return the named service, or the running services of the named application without its databases."""
        machine = self._context.machine
        application = named_application(machine, call, name)
        require(self._context.access, call, FleetRight.DEPLOY, prefix_of(application) if application else name)
        if not application:
            return [find_rows(machine, call, name).workload]
        running = [each for each in machine.workloads_of(application) if not each.is_stopped]
        databases = [each for each in running if is_database(machine.spec_of(each))]
        if services := [each for each in running if machine.spec_of(each).kind is Kind.SERVICE and each not in databases]:
            return services
        what = application if machine.applications[application].is_stopped else f"{application}.SERVICE"
        advice = f"start it with `loggos fleet start {what}`"
        if databases:
            advice += ". A database is restarted only by its own name, as APP.NAME"
        raise ApiError(f"{application} has no running service: {advice}", 409)

    def _audit(self, call: Call, action: str, **details: object) -> None:
        self._context.access.record_administration(call.principal, f"fleet {action}", call.client, **details)
