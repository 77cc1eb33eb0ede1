"""The block stores: their capacity and state, the unhealthy blocks, and the files that those affect."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec.structs import replace

from loggos.files.limits import FSCK_LISTED_MAX
from loggos.files.store.transfer_protocol import DataNodeStatus
from loggos.ui.area import Problem, View
from loggos.ui.clients import Clients
from loggos.ui.files.paths import absolute
from loggos.ui.formatting import counted
from loggos.ui.history import Plot, read_charts
from loggos.ui.request import Request

AGE_S: Final = 9.0  # one read sends a request to every store
SCAN_AGE_S: Final = 30.0  # a scan visits every file, so its pages share it
AFFECTED: Final = "/storage/files"
_KINDS: Final = {"missing": "missing", "corrupt": "corrupt", "underReplicated": "under-replicated"}  # the worst is first
_PLOTS: Final = (Plot("Stored", {"size": "all replicas"}), Plot("Traffic", {"bytes_in": "written", "bytes_out": "read"}))


class Store(msgspec.Struct, frozen=True):
    """One node's block store. It has no `status` if it does not respond."""

    node: int
    rack: str
    live: bool
    full: bool
    mode: str
    status: DataNodeStatus | None

    @property
    def states(self) -> list[tuple[str, str]]:
        """The words that describe the store, each with its tone."""
        applies = {
            ("dead", "bad"): not self.live,
            ("not responding", "warn"): self.live and self.status is None,
            ("draining", "info"): self.mode == "decommission",
            ("maintenance", "info"): self.mode == "maintenance",
            ("full", "bad"): self.live and self.full,
        }
        return [state for state, is_true in applies.items() if is_true] or [("live", "good")]


class Storage(msgspec.Struct, frozen=True, rename="camel"):
    """The response of GETSTORAGE. The numbers count blocks."""

    blocks: int
    under_replicated: int
    missing: int
    corrupt: int
    nodes: list[Store]


def read_storage(clients: Clients) -> Storage:
    """Return the state of the stores and of their blocks."""
    return msgspec.convert(clients.files.api.get("GETSTORAGE"), Storage)


def read_fsck(clients: Clients, path: str) -> Any:
    """Scan a subtree for files with unhealthy blocks."""
    return clients.files.api.get("FSCK", path, affected=True)


def show_storage(request: Request) -> View:
    """Show capacity, stores and block health."""
    storage = request.read("Storage", read_storage, age_s=AGE_S)
    charts = read_charts(request, "files", (), _PLOTS)
    if charts.charts:
        charts.charts.extend(read_charts(request, "node", (), [Plot("Disk use by node", {"disk": "node {}"})]).charts)
    variables = {
        "storage": storage,
        "stores": request.paged(storage.nodes),
        "statuses": [store.status for store in storage.nodes if store.status],
        "problems": problems_of(storage),
        "charts": charts,
    }
    return View("files/storage.html", "Storage", variables)


def show_affected_files(request: Request) -> View:
    """List the files with unhealthy blocks in the folder `search`. The page is not refreshed, because it needs a scan."""
    path = absolute(request.text("search", "/"))
    report = request.read_optional("Affected files", read_fsck, path, age_s=SCAN_AGE_S)
    affected = report.get("affected", {}) if report else {}
    files: dict[str, list[str]] = {}
    for kind, label in _KINDS.items():
        for file in affected.get(kind, ()):
            files.setdefault(file, []).append(label)
    variables = {
        "path": path,
        "report": report if affected else None,  # an earlier release lists no files
        "files": request.paged(list(files.items())),
        "limit": FSCK_LISTED_MAX if FSCK_LISTED_MAX in map(len, affected.values()) else 0,
    }
    return View("files/affected.html", "Affected files", variables, 0)


def problems(request: Request) -> list[Problem]:
    """Return what is wrong with the stored files."""
    storage = request.read("Storage", read_storage, age_s=AGE_S)
    # A single node never reaches the default replication, which is no reason for a permanent warning on the overview.
    return problems_of(replace(storage, under_replicated=0) if len(storage.nodes) == 1 else storage)


def problems_of(storage: Storage) -> list[Problem]:
    """Return at most one problem of each kind."""
    dead = _named([store for store in storage.nodes if not store.live])
    full = _named([store for store in storage.nodes if store.live and store.full])
    accepting = sum(store.live and not store.full and store.mode == "service" for store in storage.nodes)
    outage = f"the block store is down on {dead}"
    found = []
    if storage.missing:
        cause = f"no live node has an intact replica: {outage}" if dead else "every replica is corrupt or lost"
        remedy = (f"start {dead}, or " if dead else "") + "restore the affected files from a backup"
        found.append(Problem(counted(storage.missing, "missing block"), cause, remedy, AFFECTED, is_critical=True))
    if storage.under_replicated:
        cause = f"copies are in progress, or a file's replication factor exceeds the {counted(accepting, 'available node')}"
        remedy = "if the count does not fall, add a node, or lower the replication with `loggos fs setrep`"
        if dead:
            cause = outage
            remedy = f"start {dead}. Otherwise the replicas are copied after a delay, if other nodes can take them"
        found.append(Problem(counted(storage.under_replicated, "under-replicated block"), cause, remedy, AFFECTED))
    if storage.corrupt:
        remedy = "an intact replica replaces it automatically. Check the disks on which `loggos fs nodes` shows damage"
        what = f"{counted(storage.corrupt, 'block')} with a corrupt replica"
        found.append(Problem(what, "a replica has failed its checksum, or has disappeared from its disk", remedy, AFFECTED))
    if full:
        remedy = "delete files, empty the trash with `loggos fs expunge -immediate`, or add a node"
        cause = "the disk is full, or writing to it has failed"
        found.append(Problem(f"No blocks can be written on {full}", cause, remedy, "/storage", is_critical=not accepting))
    elif not accepting:
        cause = "every store is down, draining or in maintenance"
        remedy = "start a node, or return a store to service. `loggos fs nodes` lists them"
        found.append(Problem("No store accepts blocks", cause, remedy, "/storage", is_critical=True))
    if silent := _named([store for store in storage.nodes if store.live and store.status is None]):
        cause = "it counts as live, but has not answered a request for its status"
        remedy = "if this lasts, check the node's disk, and the network between the nodes"
        found.append(Problem(f"The block store does not respond on {silent}", cause, remedy, "/storage"))
    return found


def _named(stores: list[Store]) -> str:
    return ", ".join(f"node {store.node}" for store in stores)
