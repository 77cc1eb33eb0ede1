"""`loggos plan make --cluster`: reads the cluster's usage, makes the plan, and has the cluster keep its forecast."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import ceil

from loggos.base.errors import InputError
from loggos.capacity.api.endpoints import PLAN_KEEP
from loggos.capacity.planning.filling_reader import read_fillings
from loggos.capacity.planning.plan import ClusterPlan, add_fillings, make_plan
from loggos.capacity.planning.prices import parse_prices, spending
from loggos.capacity.planning.state import read_holdings, state_of
from loggos.capacity.planning.usage import read_sizing, read_usage
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import fleet_client
from loggos.cli.fleet.impact import admin_client
from loggos.client.admin_api import AdminError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.fleet.api import FleetClient
from loggos.planner.fit.fit import RANGE_FACTOR


def plan_cluster(cluster: ClusterChoice, months: float, load: float, force: bool, price: Sequence[str] = ()) -> ClusterPlan:
    """Return the plan for a running cluster. Raises InputError for an invalid option, and what `FleetClient.send` raises."""
    if not 0 < months <= 24:
        raise InputError(f"--months {months:g}: must be above 0 and at most 24")
    if not 0 < load <= 1000:
        raise InputError(f"--load {load:g}: must be a factor above 0 and at most 1000, such as 2")
    if load > RANGE_FACTOR and not force:
        raise InputError(f"--load {load:g}: a prediction is valid up to {RANGE_FACTOR:g} times the measured load; or add --force")
    prices = parse_prices(price)
    with fleet_client(cluster) as api:
        usage = read_usage(api)
        holdings = read_holdings(partial(admin_client, cluster))
        plan = make_plan(usage, ceil(months * 365.25 / 12), load, force=force, holdings=holdings)
        plan.sizes = [read_sizing(api, spec) for spec in usage.inputs.specs]
        plan.spending = spending(usage, state_of(usage, holdings), prices)
        add_fillings(plan, read_fillings(api))
        _keep(api, plan)
    return plan


def _keep(api: FleetClient, plan: ClusterPlan) -> None:
    if peaks := plan.checkpoints():
        try:
            is_kept = api.send(PLAN_KEEP(peaks={resource: tuple(of_resource) for resource, of_resource in peaks.items()}))
        except (AdminError, ConnectError, OutcomeUnknown) as error:
            plan.add_caveat(f"The cluster did not confirm that it keeps this forecast: {error}.")
        else:
            which = "this forecast" if is_kept else "the first forecast of each day"
            plan.notes.append(f"The cluster keeps {which}, and later plans show it against what happened.")
