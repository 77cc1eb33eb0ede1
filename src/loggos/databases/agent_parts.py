"""What the databases add to a node's agent."""

from __future__ import annotations

from functools import partial

from loggos.databases.api.activity import StatementsApi
from loggos.databases.api.archive_api import ArchiveApi
from loggos.databases.api.copy_api import CopyApi
from loggos.databases.api.default_replicas import check_replicas
from loggos.databases.api.drill_api import DrillApi
from loggos.databases.api.rotation import Rotations
from loggos.databases.api.shrinking import release_sole_primaries
from loggos.databases.api.switchover_api import SwitchoverApi
from loggos.databases.api.upgrade_api import UpgradeApi
from loggos.databases.api.yielding import suspend_while_yielded
from loggos.databases.launch_step import complete_launch
from loggos.databases.postgres.failover.responder import VerdictResponder
from loggos.databases.postgres.launch import DatabaseStep
from loggos.databases.redis.delivery import keep_instances_informed
from loggos.fleet.agent.managed_parts import Host
from loggos.fleet.assembly import AgentParts, Stage
from loggos.operations.code_store import CodeStore


def database_parts(host: Host, store: CodeStore) -> AgentParts:
    """Build the routes of `loggos db`, and the launch step, the checks and the loops of databases."""
    agent = host.agent
    databases = DatabaseStep(host)
    archives = ArchiveApi(agent, databases, store)
    return AgentParts(
        apis=(
            archives,
            Rotations(host),
            StatementsApi(agent, databases),
            SwitchoverApi(host),
            DrillApi(agent, store),
            UpgradeApi(agent, archives),
            CopyApi(agent, archives),
        ),
        launch_steps={Stage.DATABASES: partial(complete_launch, host)},
        apply_checks=(
            archives.check_apply,  # Does each database keep the major version of its data?
            partial(check_replicas, agent),  # How many replicas does a database get whose table sets none, and do they fit?
        ),
        handlers=(VerdictResponder(agent, databases),),
        loops={
            "sole primaries": partial(release_sole_primaries, agent, databases),
            "yielded databases": partial(suspend_while_yielded, agent, databases),
            "Redis instances": partial(keep_instances_informed, host),
        },
    )
