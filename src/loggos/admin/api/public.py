"""The route that lists what anyone may read through S3."""

from __future__ import annotations

from typing import Final

from loggos.admin.api.calls import AdminCall
from loggos.files.context import paced
from loggos.files.ids import ROOT
from loggos.files.namespace.traversal import children
from loggos.files.objects.public import exposures
from loggos.files.state_machine import FilesStateMachine
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.rules.buckets import public_patterns, publishers
from loggos.node.api import route_table, serve
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.users import (
    GRANTS_PUBLIC,
    PublicPattern,
)


async def list_public(call: AdminCall, arguments: Arguments) -> list[PublicPattern]:
    """Return each public pattern of keys with its bucket, its source, and the workloads whose fleet file is that source."""
    machines = [service.machine for service in call.node.services]
    specs = [spec for each in machines if isinstance(each, FleetStateMachine) for spec in publishers(each)]
    tree = next((each.tree for each in machines if isinstance(each, FilesStateMachine)), None)
    rows: list[PublicPattern] = []
    async for bucket, node in paced(children(tree, tree.root) if tree and ROOT in tree.directories else ()):
        for each in exposures(bucket, node):
            names = {spec.name for spec in specs if f"{bucket}/{each.pattern}" in public_patterns(spec)}
            workloads = sorted(names) if each.source == "fleet file" else []
            rows.append(
                PublicPattern(bucket=bucket, pattern=each.pattern, access=each.access, source=each.source, workloads=workloads)
            )
    return rows


ROUTES: Final = route_table(
    serve(GRANTS_PUBLIC, list_public),
)
