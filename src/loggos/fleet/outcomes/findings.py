"""Turns the inspection of a running service into *findings*, each of which describes a fault and gives advice. It does no I/O.

The findings are shown after a deployment. An `Inspection` says whether one replica's front page fails, and which data the replica
has written outside its *volumes*, the only directories that outlive it. In the texts, "it" is the service.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.inspections import listed_paths
from loggos.fleet.api.views import Finding
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.specs.uses import variable_prefix

if TYPE_CHECKING:
    from loggos.fleet.agent.inspections import Inspection
    from loggos.fleet.specs.workloads import WorkloadSpec

_ON_A_VOLUME: Final = 'Add volumes = ["data"] to the service, and have it write below $LOGGOS_VOLUME_DATA'


def replica_findings(spec: WorkloadSpec, inspections: Mapping[int, Inspection], *, names_files: bool) -> Iterator[Finding]:
    """Yield the findings about a service's replicas. `inspections` is by task id.

    `names_files` says whether the caller may see the paths of the files.
    """
    for task, inspection in inspections.items():
        if inspection.page_problem:
            yield _of_front_page(spec, task, inspection)
    databases = {task: inspection.databases for task, inspection in inspections.items() if inspection.databases}
    if databases:
        named = f" {listed_paths(databases)}" if names_files else ""
        what = f"It keeps an SQLite database{named} outside a volume, so its data ends with the replica."
        yield Finding("unkept_database", what, f"{_database_advice(spec)} {_until_then(spec)}", tasks=tuple(databases))
    files = {task: inspection.files for task, inspection in inspections.items() if inspection.files}
    if files:
        named = listed_paths(files) if names_files else "files"
        what = f"It has written {named} outside a volume since it became ready. That ends with the replica."
        advice = f"If that is data, keep it in a `bucket` or on a volume. {_volume_advice(spec)}. {_until_then(spec)}"
        yield Finding("unkept_files", what, advice, tasks=tuple(files))
    if unknown := next((inspection.unknown for inspection in inspections.values() if inspection.unknown), ""):
        yield unchecked(f"whether it writes data outside a volume is unknown: {unknown}")


def unchecked(reason: str) -> Finding:
    """Return the finding about a check that could not be made."""
    return Finding("unchecked", f"Not checked: {reason.rstrip('.')}.", is_problem=False)


def unused_database(spec: WorkloadSpec, database: WorkloadSpec) -> Finding:
    """Return the finding about a service whose database shows no sign of any client.

    The advice names the variable with its URL.
    """
    variables = managed_of(database).client_variables(variable_prefix(spec, database.name), is_only=False)
    url = next(variable for variable in variables if variable.endswith("_URL"))
    what = f"It uses {database.name}, which is empty, and to which nothing is connected."
    advice = (
        "If it should have connected by this time, find the variable in which it expects the address, and set that in `env`, "
        f'as in NAME = "${{{url}}}". If it needs no {managed_of(database).noun}, remove that from the fleet file.'
    )
    return Finding("unused_database", what, advice)


def _of_front_page(spec: WorkloadSpec, task: int, inspection: Inspection) -> Finding:
    """Return the finding about a front page that failed. A timeout is only a remark, since the service may still be loading."""
    problem = inspection.page_problem
    if inspection.is_page_slow:
        advice = "It may be busy, or still loading. If that lasts, its output may show what it waits for."
        return Finding("front_page", f"Its front page is slow: {problem}.", advice, is_problem=False, tasks=(task,))
    advice = f"A variable or a migration may be missing. See its output with `loggos fleet logs {spec.name}`."
    if inspection.page_status == 400:
        host = inspection.page_host or "the nodes' addresses"
        advice = f"A server usually answers like that to a host that it does not know: allow {host} in its settings."
    return Finding("front_page", f"Its front page fails: {problem}.", advice, tasks=(task,), log_task=task)


def _database_advice(spec: WorkloadSpec) -> str:
    """Return the advice for a service that keeps an SQLite file.

    If it `uses` another service, it may be meant to store data there.
    """
    if spec.uses:
        return f"If it should use {_joined(spec.uses)}, set the variable that tells it so. {_volume_advice(spec)} otherwise."
    return f"{_volume_advice(spec)}, or use PostgreSQL."


def _until_then(spec: WorkloadSpec) -> str:
    return f"The next release stops, unless `disposable` lists it. `loggos fleet save {spec.name} FOLDER` makes a copy."


def _volume_advice(spec: WorkloadSpec) -> str:
    if not spec.volumes:
        return _ON_A_VOLUME
    return f"Have it write below $LOGGOS_VOLUME_{spec.volumes[0].name.upper().replace('-', '_')}"


def _joined(names: Sequence[str]) -> str:
    return " or ".join(names)
