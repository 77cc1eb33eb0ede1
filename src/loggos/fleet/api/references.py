"""Finds each ${NAME} in `env` that no launch step will replace. It is only a warning, since the program may expand it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.releases import with_implied_secrets
from loggos.fleet.specs.uses import REFERENCE, address_variables, variable_prefix
from loggos.fleet.specs.workloads import WorkloadSpec

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

WARNINGS_MAX: Final = 10
_NODE_VARIABLES: Final = ("PATH", "LANG", "VIRTUAL_ENV", "FORWARDED_ALLOW_IPS")
_NODE_PREFIXES: Final = ("LOGGOS_", "AWS_")
_SERVICE_SUFFIXES: Final = ("_URL", "_HOST", "_PORT", "_ADDRESS", "_USER", "_PASSWORD", "_NAME", "_TLS_MODE", "_CA_FILE")


def reference_warnings(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> list[str]:
    """Return one warning for each such name, however many workloads inherit it from [defaults]."""
    warnings = chain(_warnings(tables, {spec.name: spec for spec in specs}), _leftover_warnings(specs))
    return list(islice(warnings, WARNINGS_MAX))


def _leftover_warnings(specs: Sequence[WorkloadSpec]) -> Iterator[str]:
    """Warn of the values that refer to a service's variables, but that only workloads without `uses` have."""
    seen = {pair for spec in specs if spec.uses for pair in spec.environment}
    for spec in specs:
        for variable, value in spec.environment:
            names = [name for name in REFERENCE.findall(value) if name.endswith(_SERVICE_SUFFIXES)]
            if names and (variable, value) not in seen:
                seen.add((variable, value))
                advice = f"add the service to `uses`, or remove {variable} from `env`"
                yield f"${{{names[0][:80]}}} in {variable} of {spec.name} stays as it is, because it uses no service: {advice}"


def _warnings(tables: FleetTables, given: Mapping[str, WorkloadSpec]) -> Iterator[str]:
    reported: set[str] = set()
    for spec in (each for each in given.values() if each.uses):
        known = set(_variables(tables, spec, given))
        composed = {variable for variable, value in spec.environment if REFERENCE.search(value)}
        for variable, value in spec.environment:
            for name in REFERENCE.findall(value):
                if name not in reported and (problem := _problem(name, variable, known, composed)):
                    reported.add(name)
                    yield f"${{{name[:80]}}} in {variable} of {spec.name} {problem}"


def _problem(name: str, variable: str, known: set[str], composed: set[str]) -> str:
    if name == variable:
        return "refers to itself, so it stays as it is: remove the variable from `env`, or rename it"
    if name in composed:
        return "has references of its own, which stay as they are: repeat its value instead"
    if name in known or name.startswith(_NODE_PREFIXES):
        return ""
    if name.partition("_")[0] == "PORT":
        return "stays as it is, because ports are chosen later: use it in `command`"
    near = get_close_matches(name[:80], known - {variable}, 1, 0.8)
    advice = f"did you mean {near[0]}?" if near else "check `uses`, or set a secret of that name"
    return f"is unknown, so it stays as it is: {advice}"


def _variables(tables: FleetTables, spec: WorkloadSpec, given: Mapping[str, WorkloadSpec]) -> Iterator[str]:
    yield from (*_NODE_VARIABLES, *dict(spec.environment))
    versions = tables.secrets_of(spec.application) if spec.application else {}
    yield from (secret.variable for secret in with_implied_secrets(spec, versions).secrets)
    stored = {row.name: tables.spec_of(row) for row in map(tables.workloads.get, spec.uses) if row}
    used = [each for name in spec.uses if (each := given.get(name) or stored.get(name))]
    for service in used:
        yield from address_variables(variable_prefix(spec, service.name), "", dict.fromkeys(("", *service.ports), 0))
    kinds = list(map(managed_of, used))
    for service, managed in zip(used, kinds, strict=True):
        yield from managed.client_variables(variable_prefix(spec, service.name), is_only=kinds.count(managed) == 1)
