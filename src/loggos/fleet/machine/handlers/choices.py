"""The handlers that start what was stopped and set maintenance mode, and the steps that store an application's pages."""

from __future__ import annotations

from msgspec.structs import astuple, replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.choices.rules import choices_of, has_http_route, page_digest, page_digests
from loggos.fleet.machine.handlers.releases import ReleaseHandlers
from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.releases import intended_release, listed_secrets, with_current_secrets
from loggos.fleet.rules.route_owners import claims
from loggos.fleet.specs.bounds import clipped
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.applications import AppRelease, is_release_command, prefix_of
from loggos.fleet.state.choices import (
    ALL_PAGES_BYTES_MAX,
    PAGE_BYTES_MAX,
    Maintenance,
    Page,
    Pages,
    Resume,
    SetMaintenance,
    StartApplication,
)
from loggos.fleet.state.commands import Apply
from loggos.fleet.state.table_rows import Revision, Workload


def _require_level(stamps: Stamps) -> None:
    if stamps.level < RELEASES_LEVEL:
        raise CommandRejectedError(f"this needs feature level {RELEASES_LEVEL}: upgrade all nodes")


def _texts_of(pages: Pages | None) -> list[str]:
    return [text for text in astuple(pages) if text] if pages else []


class ChoiceHandlers(ReleaseHandlers):
    """A start is a release, so it waits for the databases, and its failure is reported like that of any other."""

    def _start_application(self, command: StartApplication, index: Index, stamps: Stamps) -> int:
        _require_level(stamps)
        name = command.name
        if not self._require_application(name).is_stopped:
            return 0
        revisions = self.checked_start(name)
        good = self.releases[name, self.applications[name].good]
        for database in self.databases_to_start(name):
            self._start_workload(database, database.revision, command.user, index, stamps)
        secrets = {secret.name for revision in revisions for secret in self._changed_secrets(revision)}
        names = ", ".join(sorted(secret.removeprefix(prefix_of(name)) for secret in secrets))
        reason = f"start of release {good.number}"
        if names:
            reason += f", with the changed secrets {names}"
        members = self._stored_members(((revision.spec, revision.user) for revision in revisions), stamps, good.commit)
        draft = AppRelease(name, 0, members, reason, command.user, starts=good.number, commit=good.commit, pages=good.pages)
        return self._add_release(replace(draft, commands_since=good.commands_since), index, stamps)

    def checked_start(self, name: str) -> list[Revision]:
        """Return the good release's revisions with the current secrets, or raise CommandRejectedError. This changes nothing."""
        application = self._require_application(name)
        good = self.releases.get((name, application.good))
        if application.is_removed or good is None:
            why = "is being removed" if application.is_removed else "has no release that was done"
            raise CommandRejectedError(f"{name} {why}, so there is nothing to start: deploy it with `loggos fleet apply`")
        versions = self.secrets_of(name)
        revisions = [self.revisions[member] for member in good.members]
        for revision in revisions:
            if missing := next((secret.name for secret in listed_secrets(revision.spec) if secret.name not in versions), ""):
                advice = f"run `loggos secret set {missing.removeprefix(prefix_of(name))} --app {name}` first"
                raise CommandRejectedError(f"{revision.workload} lists the secret {missing}, which was removed: {advice}")
        revisions = [replace(revision, spec=with_current_secrets(revision.spec, versions)) for revision in revisions]
        self.checked_specs(Apply(tuple(revision.spec for revision in revisions)), name)
        return revisions

    def _changed_secrets(self, revision: Revision) -> set[SecretRef]:
        return set(revision.spec.secrets) ^ set(self.revisions[revision.workload, revision.number].spec.secrets)

    def databases_to_start(self, name: str) -> list[Workload]:
        """Return the databases that were stopped with an application. They belong to no release."""
        stopped = (row for row in self.workloads_of(name) if row.is_stopped and not row.is_removed)
        return [row for row in stopped if is_database(self.spec_of(row)) and not choices_of(self, row)]

    def _resume(self, command: Resume, index: Index, stamps: Stamps) -> int:
        _require_level(stamps)
        workload = self._require_workload(command.name)
        if workload.is_stopped:
            self._start_workload(workload, self.checked_resumption(workload).number, command.user, index, stamps)
        return self.workloads[workload.name].revision

    def checked_resumption(self, workload: Workload) -> Revision:
        """Return the revision with which a stopped workload would start, or raise CommandRejectedError."""
        name = workload.name
        spec = self.spec_of(workload)
        application = self.applications.get(spec.application)
        if application is None or workload.is_removed or spec.is_temporary or is_release_command(spec):
            raise CommandRejectedError(f"{name} cannot be started again: apply its fleet file")
        if is_database(spec):  # a repair may need it while the application is stopped
            return self.revisions[name, workload.revision]
        if application.is_stopped:
            raise CommandRejectedError(f"{application.name} is stopped: run `loggos fleet start {application.name}` first")
        if application.current < application.resumed_by:
            raise CommandRejectedError(f"{application.name} is starting: wait for release {application.pending}")
        release = intended_release(self, replace(application, pending=0))
        number = dict(release.members if release else ()).get(name)
        if number is None:
            raise CommandRejectedError(f"the release that {application.name} runs has no {name}: apply a fleet file that has it")
        revision = self.revisions[name, self._equivalent_revision(name, number)]
        self._check_routes([revision.spec])
        return revision

    def _start_workload(self, workload: Workload, number: int, user: str, index: Index, stamps: Stamps) -> None:
        workload = self._resumed(self._moved_to(workload, number, index, stamps), stamps)
        # After a failure it must not return to the code of another release (F12).
        is_stable_outdated = workload.stable != number and not is_database(self.spec_of(workload))
        self.workloads.put(replace(workload, stable=0) if is_stable_outdated else workload)
        self._record(workload.name, stamps, f"started revision {number}", user)

    def _check_pages(self, pages: Pages | None) -> None:
        """Raise CommandRejectedError if a new page is too large, or if all stored pages together would be."""
        added_bytes = [len(text.encode()) for text in _texts_of(pages) if page_digest(text) not in self.pages]
        if not added_bytes:
            return
        if max(added_bytes) > PAGE_BYTES_MAX:
            raise CommandRejectedError(f"a page may have at most {PAGE_BYTES_MAX >> 10} KiB: shorten it")
        stored_bytes = sum(len(page.text.encode()) for page in self.pages)
        if stored_bytes + sum(added_bytes) > ALL_PAGES_BYTES_MAX:
            raise CommandRejectedError(f"the pages of all kept releases may have {ALL_PAGES_BYTES_MAX >> 20} MiB: shorten them")

    def _store_pages(self, pages: Pages | None) -> Pages | None:
        """Store the texts of the pages, and return their digests."""
        for text in _texts_of(pages):
            self.pages.put(Page(page_digest(text), text))
        return page_digests(pages)

    def _set_maintenance(self, command: SetMaintenance, index: Index, stamps: Stamps) -> int:
        _require_level(stamps)
        application = self._require_application(command.name)
        if command.is_on and not any(spec.application == application.name and has_http_route(spec) for spec, _ in claims(self)):
            raise CommandRejectedError(f"{application.name} has no HTTP route, so maintenance mode would change nothing")
        if command.is_on != (application.maintenance is not None):
            maintenance = Maintenance(clipped(command.user), stamps.wall_ms) if command.is_on else None
            self.applications.put(replace(application, maintenance=maintenance, term=int(index)))
        return 0
