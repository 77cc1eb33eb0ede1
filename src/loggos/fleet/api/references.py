"""Finds each ${NAME} in `env` that no launch step will replace. It is only a warning, since the program may expand it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import islice
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.releases import with_implied_secrets
from loggos.fleet.runner.interface import VOLUME_PREFIX, VolumeMount
from loggos.fleet.specs.uses import REFERENCE, address_variables, variable_prefix
from loggos.fleet.specs.workloads import WorkloadSpec

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

WARNINGS_MAX: Final = 10
_NODE_VARIABLES: Final = ("PATH", "LANG", "VIRTUAL_ENV", "FORWARDED_ALLOW_IPS")
_NODE_PREFIXES: Final = ("LOGGOS_", "AWS_")
_SERVICE_SUFFIXES: Final = ("_URL", "_HOST", "_PORT", "_ADDRESS", "_USER", "_PASSWORD", "_NAME", "_TLS_MODE", "_CA_FILE")
_WITHOUT_BRACES: Final = re.compile(r"(?<!\$)\$([A-Z]\w*)")
_USE_IN_COMMAND: Final = "use it in `command`"


def reference_warnings(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> list[str]:
    """Return one warning for each such name, however many workloads inherit it from [defaults]."""
    return [warning for _, warning in literal_references(tables, specs)]


def literal_references(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> list[tuple[str, str]]:
    """Return the same warnings, each with the name of its workload."""
    return list(islice(_warnings(tables, specs), WARNINGS_MAX))


def _warnings(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    given = {spec.name: spec for spec in specs}
    reported: set[str] = set()
    for spec in specs:
        known = set(_variables(tables, spec, given))
        for variable, value in spec.environment:
            references = [(f"${{{name[:80]}}}", name, True) for name in REFERENCE.findall(value)]
            references += [(f"${name[:80]}", name, False) for name in _WITHOUT_BRACES.findall(value)]
            for written, name, has_braces in references:
                if name.startswith(VOLUME_PREFIX):
                    problem = _volume_problem(name, (variable, value), specs)
                elif not has_braces:
                    problem = _problem_without_braces(name, spec, known - {variable})
                elif spec.uses:
                    problem = _problem(name, variable, spec, known)
                else:
                    problem = _problem_without_uses(name, (variable, value), known, specs)
                if problem and written not in reported:
                    reported.add(written)
                    yield spec.name, f"{written} in {variable} of {spec.name} {problem}"


def _volume_problem(name: str, setting: tuple[str, str], specs: Sequence[WorkloadSpec]) -> str:
    """A value in [defaults] is in order if any of the workloads that inherit it has the volume."""
    volumes = (volume for spec in specs if setting in spec.environment for volume in spec.mounts)
    if any(VolumeMount("", volume.name).variable == name for volume in volumes):
        return ""
    return "stays as it is, because it has no such volume: add that to `volumes`"


def _problem_without_braces(name: str, spec: WorkloadSpec, known: set[str]) -> str:
    if _is_set_later(name):
        return f"stays as it is: {_USE_IN_COMMAND}"
    if name not in known and not name.startswith(_NODE_PREFIXES):
        return ""  # It may be part of a password.
    return f"stays as it is: write ${{{name[:80]}}}" if spec.uses else f"stays as it is: write its value, or {_USE_IN_COMMAND}"


def _problem_without_uses(name: str, setting: tuple[str, str], known: set[str], specs: Sequence[WorkloadSpec]) -> str:
    """A value in [defaults] is in order if any of the workloads that inherit it uses a service."""
    if any(spec.uses and setting in spec.environment for spec in specs):
        return ""
    if name in known or name.startswith(_NODE_PREFIXES) or _is_set_later(name):
        return f"stays as it is, because only a workload with `uses` has it replaced: write its value, or {_USE_IN_COMMAND}"
    if name.endswith(_SERVICE_SUFFIXES):
        return f"stays as it is, because it uses no service: add the service to `uses`, or remove {setting[0]} from `env`"
    return ""


def _problem(name: str, variable: str, spec: WorkloadSpec, known: set[str]) -> str:
    if name == variable:
        return "refers to itself, so it stays as it is: remove the variable from `env`, or rename it"
    if any(not each.startswith(VOLUME_PREFIX) for each in REFERENCE.findall(dict(spec.environment).get(name, ""))):
        return "has references of its own, which stay as they are: repeat its value instead"
    if name in known:
        return ""
    if name.partition("_")[0] == "PORT":
        return f"stays as it is, because ports are chosen later: {_USE_IN_COMMAND}"
    if _is_set_later(name):
        return f"stays as it is, because it is set later: {_USE_IN_COMMAND}"
    if name.startswith(_NODE_PREFIXES):
        return ""
    near = get_close_matches(name[:80], known - {variable}, 1, 0.8)
    advice = f"did you mean {near[0]}?" if near else "check `uses`, or set a secret of that name"
    return f"is unknown, so it stays as it is: {advice}"


def _is_set_later(name: str) -> bool:
    """Return whether only the runner knows a variable's value."""
    return name.partition("_")[0] == "PORT" or name in ("LOGGOS_SECRETS", "HOME", "TMPDIR")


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
