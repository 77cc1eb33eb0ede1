"""What deployments add to a node's agent: code and images, buckets, copies of volumes, logs and removals."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from loggos.deployment.artifacts.archive_rights import ArchiveRights
from loggos.deployment.artifacts.artifact_exchange import ArtifactExchange
from loggos.deployment.artifacts.code_api import CodeApi
from loggos.deployment.artifacts.code_launch import CodeStep, keep_removing_caches
from loggos.deployment.artifacts.image_api import ImageApi, ImageStep
from loggos.deployment.logs.archive import TopicArchive
from loggos.deployment.logs.shipper import LogShipper
from loggos.deployment.needs.check import NeedsCheck
from loggos.deployment.needs.examination import Machine
from loggos.deployment.workloads.bucket_launch import BucketStep
from loggos.deployment.workloads.destruction import Destroyer
from loggos.deployment.workloads.disk_reporter import keep_reporting_disk
from loggos.deployment.workloads.guards import Guards
from loggos.deployment.workloads.removal_api import RemovalApi
from loggos.deployment.workloads.volume_copies import VolumeCopies
from loggos.deployment.workloads.volume_import import VolumeImport
from loggos.fleet.agent.managed_parts import Host
from loggos.fleet.agent.reconciler import Reconciler
from loggos.fleet.api.log_search import LogSearchApi
from loggos.fleet.api.request_search import RequestSearchApi
from loggos.fleet.assembly import AgentParts, Stage, combine
from loggos.fleet.logs.node_logs import NodeLogs
from loggos.fleet.outcomes.first_readiness import FirstReadiness
from loggos.fleet.outcomes.saving import SavingApi
from loggos.fleet.runner.client import RunnerClient
from loggos.fleet.secrets.credentials import TaskCredentials
from loggos.fleet.volumes.api import VolumeApi
from loggos.operations.code_store import CodeStore
from loggos.proxy.certificates.delivery import CertificateDelivery


@dataclass(frozen=True, kw_only=True)
class Collaborators:
    """The agent's objects that deployments use, and that other packages use too."""

    host: Host
    runner: RunnerClient
    store: CodeStore
    certificates: CertificateDelivery
    credentials: TaskCredentials
    trusted_cas: Callable[[], str] | None  # None on a cluster without security
    node_logs: NodeLogs
    volumes: VolumeApi
    readiness: FirstReadiness
    reconciler: Reconciler
    task_path: str  # the PATH of tasks


def deployment_parts(shared: Collaborators) -> AgentParts:
    """Build the routes, launch steps, checks, handlers and loops of deployments."""
    return combine(_artifact_parts(shared), _workload_parts(shared), _log_parts(shared))


def _artifact_parts(shared: Collaborators) -> AgentParts:
    """Build what stores, checks and delivers code, images and the files for volumes."""
    agent = shared.host.agent
    store = shared.store
    directory = shared.host.directory

    def has_other_node() -> bool:
        return any(node.is_open and node.node != agent.config.id for node in agent.machine.nodes)

    rights = ArchiveRights(agent, store)
    exchange = ArtifactExchange(agent, store, directory)
    needs = NeedsCheck(shared.host, store, Machine(agent.section.directory, shared.task_path, directory))
    return AgentParts(
        apis=(
            ImageApi(agent, store),
            CodeApi(store, rights, directory, has_other_node),
            VolumeImport(agent, store, rights, directory),
            needs,
        ),
        launch_steps={
            Stage.CODE: CodeStep(agent, store, exchange=exchange),
            Stage.IMAGE: ImageStep(agent, store, exchange),
        },
        apply_checks=(rights.check_apply,),  # May the caller run this code and these images?
        needs_check=needs,
        loops={"cache sweeper": partial(keep_removing_caches, agent)},
    )


def _workload_parts(shared: Collaborators) -> AgentParts:
    """Build what gives workloads their buckets, guards and copies their data, and removes them."""
    agent = shared.host.agent
    runner = shared.runner
    directory = shared.host.directory
    copies = VolumeCopies(agent, shared.store)
    destroyer = Destroyer(agent, runner, shared.store, shared.certificates, shared.node_logs, directory)
    guards = Guards(agent, runner, shared.readiness)
    shared.reconciler.on_forget.append(guards.wake)
    return AgentParts(
        apis=(copies, RemovalApi(agent, destroyer, shared.volumes), SavingApi(agent, runner, shared.readiness, guards.wake)),
        launch_steps={
            Stage.BUCKET: BucketStep(agent, shared.store, shared.credentials, shared.trusted_cas),
            Stage.VOLUME_COPIES: copies.fill,
        },
        handlers=(guards,),
        loops={"disk reporter": partial(keep_reporting_disk, agent, runner, directory)},
    )


def _log_parts(shared: Collaborators) -> AgentParts:
    """Build what ships the output of tasks to topics, and searches it."""
    agent = shared.host.agent
    search = LogSearchApi(agent, shared.node_logs)
    search.archive = TopicArchive(agent)
    requests = RequestSearchApi(agent, search, shared.host.keys)
    return AgentParts(apis=(search, requests), handlers=(LogShipper(agent, shared.node_logs),))
