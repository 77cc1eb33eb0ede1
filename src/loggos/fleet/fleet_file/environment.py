"""Reads a workload's environment variables from a fleet file, the TOML file that declares an application.

The key `env` has plain values, and the key `secrets` names stored secrets. The two must not set the same variable. A `Section`
is one table of the file, and its `get(key, parse, default)` adds the key's place to any error of `parse`.
"""

from __future__ import annotations

from functools import partial

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_variable, parse_word, shown
from loggos.fleet.rules.secret_variables import variable_problem
from loggos.fleet.specs.workloads import Pairs, SecretRef


def read_environment(section: Section) -> Pairs:
    """Return the variables of [defaults] and of the workload, whose own take precedence."""
    variables = dict(read_environment(section.defaults)) if section.defaults else {}
    table = section.table("env")
    variables.update(table.get(name, partial(parse_variable, name), ("", "")) for name in table.values)
    return tuple(sorted(variables.items()))


def read_secrets(section: Section, environment: Pairs) -> tuple[SecretRef, ...]:
    """Return the secrets of a workload whose `env` is `environment`, sorted by name. Raises InputError.

    The key is either a list of secrets' names, or a table from the name of a variable to the name of a secret.
    """
    written: object = section.get("secrets", lambda value: value, None)
    if not isinstance(written, dict):
        return tuple(SecretRef(name) for name in sorted(section.each("secrets", parse_word)))
    return section.get("secrets", lambda _: _parse_variables(written, environment), ())


def _parse_variables(table: dict[str, object], environment: Pairs) -> tuple[SecretRef, ...]:
    """Parse the table form of `secrets`. Raises InputError for an invalid or conflicting variable, or a secret named twice."""
    variables: dict[str, str] = {}  # by secret
    for variable, name in table.items():
        if problem := variable_problem(variable):
            raise InputError(f"a secret cannot be the variable {shown(variable)}: {problem}")
        if variable in dict(environment):
            raise InputError(f"{variable} is also set in env: keep one of them")
        if (other := variables.setdefault(parse_word(name), variable)) != variable:
            raise InputError(f"{other} and {variable} name the same secret: set a secret for each")
    return tuple(SecretRef(name, variable=variable) for name, variable in sorted(variables.items()))
