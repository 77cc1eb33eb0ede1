"""The pages of applications, their releases and secrets, and certificates.

A release can name workloads that do not exist: those of a first release whose command has failed, and those removed since.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from loggos.client.admin_api import AdminError
from loggos.console.admin.caller import may_view
from loggos.console.area import View
from loggos.console.clients import Clients, from_fleet
from loggos.console.failures import EXPECTED_ERRORS, NotFoundError, describe
from loggos.console.fleet.databases import read_databases
from loggos.console.fleet.links import CERTIFICATES, route_urls
from loggos.console.fleet.log_search import search_logs
from loggos.console.fleet.logs import LINES_MAX, TAIL_BYTES, Line, split_lines
from loggos.console.fleet.reads import RESOURCES, apart, read_task_excerpt, use_of
from loggos.console.fleet.traffic import missed_words, prefetch_use, read_load, release_marks, standings_of
from loggos.console.fleet.workloads import ROWS, SLOW_AGE_S
from loggos.console.request import Request
from loggos.deployment.workloads.logs import read_logs
from loggos.fleet.api.endpoints.applications import APP_CHANGES, APP_LIST, APP_SHOW
from loggos.fleet.api.endpoints.secrets import SECRET_LIST, SecretView
from loggos.fleet.api.endpoints.workloads import FLEET_LIST, FLEET_SHOW
from loggos.fleet.api.views import (
    ApplicationDetails,
    ApplicationView,
    ReleaseView,
)
from loggos.fleet.objectives.standing import Standing
from loggos.fleet.rules.outdated_secrets import OUTDATED_SECRET
from loggos.fleet.specs.workloads import RELEASE, scoped
from loggos.fleet.state.applications import prefix_of
from loggos.operations.problems.waits import Wait, Waits, find_waits
from loggos.protocols.api.error_codes import ErrorCode
from loggos.protocols.routes import split_route
from loggos.security.grants import Operation, ResourceType


def read_run_output(clients: Clients, workload: str, run: int) -> list[Line] | None:
    """Return the end of a run's output, or None if the run or its workload has been dropped."""
    try:
        with clients.fleet() as fleet:
            found = read_logs(fleet, workload, run=run, tail_bytes=TAIL_BYTES)
    except AdminError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return None
    # No poll follows, so an unfinished line must not wait for one.
    last = msgspec.structs.replace(found, cursor=msgspec.structs.replace(found.cursor, offsets={}))
    return split_lines(last, None)[0][-LINES_MAX:]


def read_secrets(clients: Clients) -> list[SecretView]:
    """Return the secrets that the user may view."""
    return clients.read_fleet(SECRET_LIST())["secrets"]


def applications(request: Request) -> View:
    """List the applications: those that need attention first, and the stopped ones last."""
    listed = request.read("Applications", from_fleet(APP_LIST())).applications
    urls = route_urls(request, [route for app in listed for route in app.routes])
    standings = standings_of(request) if any(app.routes for app in listed) else {}
    missed = {app.name: missed_words(standings, *(each.name for each in app.workloads)) for app in listed}
    found = [app for app in listed if request.matches(*_words_of(app, urls), missed[app.name])]
    found.sort(key=lambda each: (not missed[each.name], each.state == "stopped", each.state == "ready"))
    variables = {"applications": request.paged(found), "standings": standings, "urls": urls}
    return View("applications/list.html", "Applications", variables)


def _words_of(app: ApplicationView, urls: dict[str, str]) -> list[str]:
    """Return the text by which a search finds an application."""
    label = app.environment.label if app.environment else ""
    states = [app.state, "maintenance" if app.maintenance else ""]
    routes = [*app.routes, *(urls.get(route, "") for route in app.routes)]
    return [app.name, label, *states, *routes, *(each.name for each in app.workloads)]


def application(request: Request) -> View:
    """Show what an application's requests wait for and how they are served, its latest release, its workloads and routes."""
    details = _details_of(request)
    app = details.application
    request.prefetch(RESOURCES)
    request.prefetch(read_databases)
    if app.routes:
        prefetch_use(request)
    listed = request.read_optional("Certificates", CERTIFICATES) if app.routes else None
    by_host = {each.host: each for each in listed.certificates} if listed else {}
    excerpt = _excerpt(request, app.latest)
    shared = _shared(request, details)
    routed = _routed(request, app, standings_of(request)) if app.routes and app.state != "stopped" else []
    chosen = next((name for name in routed if name == request.text("service", "")), routed[0] if routed else "")
    service = request.read_optional("Service", from_fleet(FLEET_SHOW(name=chosen))) if chosen else None
    waits = _waits(request, app)
    variables = {
        **shared,
        "waits": waits,
        "alike": _by_kind(waits.found) if waits else [],
        "excerpt": excerpt,
        "workloads": request.paged(sorted(app.workloads, key=lambda each: each.kind != "service"), size=ROWS),
        "use": use_of(request, "service"),
        "routes": request.paged([(route, by_host.get(split_route(route).host)) for route in app.routes], "routes", ROWS),
        "routed": routed,
        "chosen": chosen,
        "load": service and read_load(request.hurried(), service, release_marks(details.releases)),
    }
    return View("applications/application.html", app.name, variables)


def _waits(request: Request, app: ApplicationView) -> Waits | None:
    """Return what the application waits for, or None if it is stopped. An outdated result is no evidence."""
    running = [each.name for each in app.workloads if each.state != "stopped"]
    if not running:
        return None
    resources = _read_current(request, RESOURCES)
    listed = _read_current(request, read_databases)
    standings = standings_of(request) if app.routes else None
    databases = listed if isinstance(listed, str) else listed.databases
    return find_waits(running, resources, list((standings or {}).values()), databases, app.workloads)


def _by_kind(waits: Sequence[Wait]) -> list[list[Wait]]:
    """Group the waits that differ only in their owners, such as several nodes that lack CPU. The likeliest cause stays first."""
    groups: dict[tuple[str, bool], list[Wait]] = {}
    for wait in waits:
        groups.setdefault((wait.kind, wait.is_problem), []).append(wait)
    return list(groups.values())


def _read_current[T](request: Request, load: Callable[[Clients], T]) -> T | str:
    """Return the result of a read, or why there is no current one."""
    own = apart(request)
    try:
        value = own.read("Waits", load)
    except EXPECTED_ERRORS as error:
        return describe(error)
    return own.gaps["Waits"].reason if own.gaps else value


def _routed(request: Request, app: ApplicationView, standings: dict[str, Standing] | None) -> list[str]:
    """Return an application's routed services: first those that miss their objective, and last those without requests."""
    names = [each.name for each in app.workloads if each.kind == "service"]
    if standings is None:
        reads = (from_fleet(FLEET_SHOW(name=name)) for name in names[:ROWS])
        shown = (request.read_optional("Service", read, age_s=SLOW_AGE_S) for read in reads)
        return [each.spec.name for each in shown if each is not None and each.spec.routes]
    own = [standings[name] for name in names if name in standings]
    return [each.service for each in sorted(own, key=lambda each: (each.state != "missed", not each.last_hour.requests))]


def releases(request: Request) -> View:
    """List the releases that are kept of an application, the latest first."""
    details = _details_of(request)
    variables = {**_shared(request, details), "releases": request.paged(details.releases[::-1])}
    return View("applications/releases.html", f"Releases of {details.application.name}", variables)


def release(request: Request) -> View:
    """Show one release: why it has failed or what it waits for, what it changes, and the output of its command."""
    details = _details_of(request)
    name = details.application.name
    number = request.number("number")
    kept = {each.number: each for each in details.releases}
    if number not in kept:
        raise NotFoundError(f"{name} has no release {number}: it keeps {', '.join(map(str, kept))}")
    shown = kept[number]
    command = scoped(name, RELEASE)
    read_changes = from_fleet(APP_CHANGES(application=name, release=number))
    has_output = shown.run and _may_read_logs(request, command)
    variables = {
        **_shared(request, details),
        "release": shown,
        "excerpt": _excerpt(request, shown),
        "changes": request.read_optional("Changes", read_changes),
        "command": command,
        "lines": request.read_optional("Output", read_run_output, command, shown.run) if has_output else None,
    }
    return View("applications/release.html", f"Release {number} of {name}", variables)


def logs(request: Request) -> View:
    """Search the logs of all of an application's workloads and releases."""
    is_poll = bool(request.text("cursor", ""))
    shared = {} if is_poll else _shared(request, _details_of(request))
    variables = {**shared, "is_poll": is_poll, "found": search_logs(request, prefix_of(request.text("name")))}
    return View("applications/logs.html", f"Logs of {request.text('name')}", variables, refresh_s=0)


def requests(request: Request) -> View:
    """Search an application's lines of the proxies' access log."""
    name = request.text("name")
    is_poll = bool(request.text("cursor", ""))
    shared = {} if is_poll else _shared(request, _details_of(request))
    variables = {**shared, "is_poll": is_poll, "found": search_logs(request, prefix_of(name), of_requests=True)}
    return View("applications/requests.html", f"Requests to {name}", variables, refresh_s=0)


def secrets(request: Request) -> View:
    """List the names of an application's secrets."""
    details = _details_of(request)
    name = details.application.name
    own = [each for each in request.read("Secrets", read_secrets) if each["name"].startswith(prefix_of(name))]
    found = [each for each in own if request.matches(each["name"].removeprefix(prefix_of(name)))]
    findings = (each for status in details.application.workloads for each in status.findings)
    outdated = " ".join(each.what for each in findings if each.kind == OUTDATED_SECRET)
    variables = {**_shared(request, details), "secrets": request.paged(found), "outdated": outdated}
    return View("applications/secrets.html", f"Secrets of {name}", variables)


def certificates(request: Request) -> View:
    """List the certificate of each routed host, also of the services that belong to no application."""
    listed = request.read("Certificates", CERTIFICATES)
    found = [each for each in listed.certificates if request.matches(each.host, each.state, *each.workloads)]
    found.sort(key=lambda each: each.state not in ("failed", "expired"))
    return View("applications/certificates.html", "Certificates", {"certificates": request.paged(found)})


def _details_of(request: Request) -> ApplicationDetails:
    return request.read("State", from_fleet(APP_SHOW(application=request.text("name"))))


def _shared(request: Request, details: ApplicationDetails) -> dict[str, object]:
    """Return the variables of all pages of an application. `target` has the fields that name it to an action."""
    app = details.application
    namesakes = apart(request).read_optional("Name", from_fleet(FLEET_LIST(names=(app.name,))))
    is_ambiguous = namesakes is None or bool(namesakes.workloads)
    target = {"name": app.name, "is_ambiguous": "true" if is_ambiguous else ""}
    standings = standings_of(request) if app.routes else {}
    urls = route_urls(request, app.routes)
    return {"app": app, "wall_ms": details.wall_ms, "target": target, "standings": standings, "urls": urls}


def _may_read_logs(request: Request, workload: str) -> bool:
    grant = f"application {request.text('name')} --op logs"
    return may_view(request, "Output", ResourceType.FLEET, grant, workload, operation=Operation.READ)


def _excerpt(request: Request, failed: ReleaseView) -> list[str] | None:
    """Return the last lines of the task whose output shows why a release has failed."""
    if not failed.log_task or not _may_read_logs(request, failed.failed_workload):
        return None
    place = (failed.failed_workload, failed.log_task, failed.log_wall_ms)
    return request.read_optional("Output", read_task_excerpt, *place, age_s=SLOW_AGE_S)
