"""Builds the resources of a cluster from its nodes' samples."""

from msgspec.structs import replace

from loggos.fleet.history.recent import RecentSamples, resources_of
from loggos.fleet.history.series import Key

GIB = 1 << 30


def machine(node=1, **metrics):
    """Return the values of an idle machine with two cores, changed by `metrics`."""
    values = {"cpu": 0.1, "cpu_total": 2, "memory": GIB, "memory_total": 4 * GIB, "disk": GIB, "disk_total": 40 * GIB, **metrics}
    return {Key("node", str(node), metric): value for metric, value in values.items()}


def service(name, **metrics):
    return {Key("service", name, metric): value for metric, value in metrics.items()}


def assessed(*nodes, sample_s=10, users=None, needs=None, missing=None):
    """Return the resources, given each node's samples, the oldest first."""
    replies = {}
    for node, samples in enumerate(nodes, 1):
        recent = RecentSamples(sample_s)
        for position, values in enumerate(samples):
            recent.add(position * sample_s, values, users or {})
        replies[node] = recent.recent()
    return replace(resources_of(replies, missing or {}), needs=needs or {})


def scarce(found):
    return [(each.kind, each.owner) for each in found.resources if each.is_scarce]


STARVED = machine(cpu=2, cpu_stall=0.97)
