"""The part of `fleet.apply` that withholds the secrets which would displace a supplied variable (rules/supplied_variables.py)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from loggos.fleet.rules.supplied_variables import supplied_variables, with_withheld

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.applications import Environment
    from loggos.fleet.state.tables import FleetTables


def withhold_secrets(
    tables: FleetTables, specs: Sequence[WorkloadSpec], environment: Environment | None
) -> tuple[WorkloadSpec, ...]:
    """Return the specifications with `withheld`. The secrets that a preview is about to copy count as its own."""
    holders = {spec.application for spec in specs}
    if environment is not None and environment.branch:
        holders.add(environment.secrets_from)
    names = {name.partition(".")[2] for holder in holders - {""} for name in tables.secrets_of(holder)}
    return with_withheld(tables, specs, names)


def withheld_warnings(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[str]:
    """Yield one warning for each secret that is withheld."""
    given = {spec.name: spec for spec in specs}
    receivers = {name: spec for spec in reversed(specs) for name in spec.withheld}
    for name, spec in sorted(receivers.items()):
        supplier = supplied_variables(tables, spec, given)[name]
        advice = "remove the secret, or name it in the workload's `secrets` to use it instead"
        yield f"{spec.name} gets {name} from {supplier}, and not from the secret of that name: {advice}"
