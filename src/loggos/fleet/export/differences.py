"""Lists what behaves differently on Kubernetes, or has no counterpart there, with the line of the fleet file that asks for it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from loggos.fleet.code.archive import LOCK_NAME
from loggos.fleet.export import dialect
from loggos.fleet.export.manifests import LAG_METRIC, REQUESTS_METRIC, TLS_SECRET, WINDOW_S_MAX
from loggos.fleet.export.pods import SECRET_KEY, SETTINGS_NAME
from loggos.fleet.fleet_file.reader import FleetFile
from loggos.fleet.fleet_file.values import shown
from loggos.fleet.workloads import PROXY, Kind, Signal, WorkloadSpec

_WITHOUT_COUNTERPART: Final = {
    "roles": "give the pod the profile of a user with these roles",
    "may_submit": "give the pod the profile of a user who may submit",
    "processes": "the kubelet's podPidsLimit applies to all pods of a node",
    "priority": "create a PriorityClass, and name it in the pod",
    "queue": "queues need an add-on such as Kueue",
    "gang": "the pods start one by one, unless an add-on such as Kueue admits them together",
    "policy": "the ingress controller chooses its own",
    "replace_after": "the pods of a lost node are replaced after 5 minutes",
    "lease": "pods have no leases",
    "parent": "the Job does not end with another",
    "temporary": "set the Job's ttlSecondsAfterFinished",
}


class Difference(NamedTuple):
    """One difference. `place` is "file:line", or "" if it concerns the whole fleet."""

    place: str
    what: str


def differences(file: FleetFile) -> list[Difference]:
    """Return the differences, those of the whole fleet first."""
    found = [
        Difference("", f"Loggos is not exported. Pods find a cluster through LOGGOS_CLUSTER in the ConfigMap {SETTINGS_NAME}."),
        Difference(
            "",
            "Task credentials: a pod has no user of its own, no LOGGOS_TASK and no LOGGOS_TOKEN, so a lost pod's writes are not "
            "rejected. For a secured cluster, mount a profile and set LOGGOS_PROFILE.",
        ),
    ]
    if any(source.folder and (source.folder / LOCK_NAME).exists() for source in file.sources.values()):
        found.append(Difference("", f"The Dockerfile resolves the requirements again. The versions in use are in {LOCK_NAME}."))
    if any(spec.kind is Kind.SERVICE for spec in file.specs):
        found.append(Difference("", "A failed rollout is not reverted: run `kubectl rollout undo`."))
        found.append(Difference("", "`cluster.service()` does not list pods: connect to the Service's DNS name."))
    for spec in file.specs:
        for key, what in _of_proxy(spec) if spec.name == PROXY else _of_workload(file, spec):
            found.append(Difference(file.locate(spec.name, key), f"{spec.name}: {what}."))
    for queue in file.queues:
        found.append(Difference(file.locate_queue(queue.name), f"The queue {queue.name} needs an add-on such as Kueue."))
    return found


def _of_proxy(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    yield "", "the cluster's ingress controller takes its place, with its own port and policy"
    if spec.secrets:
        yield "certificate", f"run `kubectl create secret tls {TLS_SECRET} --cert=FILE --key=FILE`"


def _of_workload(file: FleetFile, spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield each difference with the key that causes it."""
    if (name := dialect.workload_name(spec)) != spec.name:
        yield "", f"Kubernetes does not accept this name, so it is called {name}"
    for key, advice in _WITHOUT_COUNTERPART.items():
        if key in file.sections[spec.name]:
            yield key, f"{key} is not exported: {advice}"
    for secret in spec.secrets:
        command = f"kubectl create secret generic {dialect.object_name(secret.name)} --from-file={SECRET_KEY}=FILE"
        yield "secrets", f"the value of the secret {shown(secret.name)} is not exported: run `{command}`"
    if spec.is_exclusive and spec.kind is Kind.SERVICE:
        yield "singleton", "there is no lease, so two pods can run at once after a node is lost: hold a lock in the code"
    if spec.cron and dialect.schedule(spec.cron) is None:
        yield "cron", f"a CronJob cannot express {shown(spec.cron)}, so it is suspended: write another schedule"
    elif spec.zone:
        yield "zone", "a run in the hour of a change of daylight saving time may be skipped or repeated"
    if spec.kind is Kind.TASK and not spec.cron:
        yield "", "a Job cannot be updated: delete it before applying a changed one"
    yield from _of_traffic(spec)
    yield from _of_placement(spec)


def _of_traffic(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    if spec.port:
        yield "port", f"port {spec.port} is that of the pod, and is not opened on the node"
    for route in spec.routes:
        if not dialect.is_ingress_host(route):
            yield "route", f"an Ingress cannot match the address {route}, so the route is left out"
        elif route.startswith("*."):
            yield "route", f"in an Ingress, {route} matches only one level of subdomains"
    if spec.autoscale and spec.autoscale.down_after_ms > WINDOW_S_MAX * 1_000:
        yield "autoscale", "down_after is cut to one hour"
    if spec.autoscale and spec.autoscale.signal is Signal.REQUESTS:
        yield "autoscale", f"a metrics adapter must provide {REQUESTS_METRIC} for each pod"
    if spec.autoscale and spec.autoscale.signal is Signal.LAG:
        yield (
            "autoscale",
            f"a metrics adapter must provide {LAG_METRIC}, and its selector must match {shown(spec.autoscale.group)}",
        )


def _of_placement(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    for constraint in spec.constraints:
        if dialect.node_requirement(constraint) is None:
            yield "constraints", f"the constraint on {shown(constraint.label)} is not valid in Kubernetes, and is left out"
        elif constraint.label == "node":
            yield "constraints", "replace the node's id by its host name"
    for taint in spec.tolerates:
        if dialect.label_key(taint) is None:
            yield "tolerates", f"{shown(taint)} is not a valid taint in Kubernetes, and is left out"
    if spec.spread and dialect.node_label(spec.spread) is None:
        yield "spread", f"{shown(spec.spread)} is not a valid label in Kubernetes, and is left out"
    if spec.resources.gpus:
        yield "gpus", "the nodes need NVIDIA's device plugin"
