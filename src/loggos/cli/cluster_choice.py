"""Applies the resolver's choice of a cluster to a command."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from loggos.base.errors import ConfigError, LoggosError
from loggos.cli.exit_codes import ExitCode, situation_of
from loggos.client.files.credentials import PROFILE_VARIABLE, choose_profile
from loggos.client.resolver.listeners import zookeeper_addresses
from loggos.client.resolver.target import CLUSTER_VARIABLE, DEFAULT_CLUSTER, Source, Target, node_target, resolve
from loggos.security.node_directory import own_node_directory, read_node

if TYPE_CHECKING:
    from loggos.security.profile import Profile

KAFKA_VARIABLE: Final = "LOGGOS_KAFKA"
_OTHER_SERVER_FLAGS: Final = ("--kafka", "--kafka-config", "--console", "--secrets", "--config-dir", "--route")
_URL_WITH_HOST: Final = re.compile(r"(?<!\w)(?:loggos|kafka)://[^/]")
_URL_IN_CLUSTER: Final = re.compile(r"(?<!\w)(?:loggos:///|kafka:///|topic://)")
_targets: Final = [Target()]  # the last one counts, in all threads


def current_target() -> Target:
    """Return the cluster of the command that is running."""
    return _targets[-1]


def names_cluster(cluster: str) -> bool:
    """Return whether anything has chosen the cluster that a command has received, so that it is not merely the default."""
    return current_target().source is not Source.DEFAULT or cluster not in ("", DEFAULT_CLUSTER)


@contextmanager
def cluster_of_command(context: Any) -> Iterator[None]:
    """Choose the cluster for a parsed command line, and put it into the parameters `cluster` and `profile`.

    `cluster` keeps a default of None if other brokers are named, and a default of "" if nothing names a cluster.
    """
    rules = getattr(context.command.callback, "cluster_rules", ())
    values = context.params
    is_typed = context.get_parameter_source("cluster").name == "COMMANDLINE"
    flags = {flag: values.get(each.name) for each in context.command.params for flag in each.opts}
    urls = str([*values.values(), *context.args]) if "takes_urls" in rules else ""
    has_other_server = any(map(flags.get, _OTHER_SERVER_FLAGS)) or bool(_URL_WITH_HOST.search(urls))
    if values["cluster"] is None and (has_other_server or os.environ.get(KAFKA_VARIABLE)):
        yield
        return
    is_needed = "always_connects" in rules or bool(_URL_IN_CLUSTER.search(urls))
    may_imply = is_needed or not (has_other_server or "runs_locally" in rules)
    prefers_profile = "prefers_profile" in rules and not flags.get("--public")  # which needs no profile
    target = _choose(values["cluster"] if is_typed else None, may_imply, prefers_profile)
    if prefers_profile and target.source is Source.VARIABLE and (target.profile or "--secrets" in flags):
        target = Target(credentials=target.credentials)  # as released: this machine's node, or that of --secrets
    if "finds_jobs" in rules and target.source in (Source.PROFILE, Source.NODE):
        target = _target_of_job(values.get("id"), target)
    if has_other_server:
        target.check_other_server()
    is_given = target.source in (Source.ARGUMENT, Source.VARIABLE)
    if is_given and not os.environ.get("LOGGOS_TASK") and not flags.get("--console"):
        credentials = node_credentials(flags.get("--secrets"), flags.get("--config-dir")) or target.profile
        target = target._replace(hosts=zookeeper_addresses(target.hosts, credentials))
    if values["cluster"] != "" or is_given or (may_imply and target.source is not Source.DEFAULT):
        values["cluster"] = target.hosts
    if "profile" in values and target.source is Source.CONTEXT:
        values["profile"] = Path(target.profile_path) if target.profile_path else None
    with using(target, explains_errors=bool(values["cluster"]) and not has_other_server):
        yield


def _choose(hosts: str | None, may_imply: bool, prefers_profile: bool) -> Target:
    try:
        return resolve(hosts, None, may_imply=may_imply, prefers_profile=prefers_profile)
    except ConfigError:
        if not os.environ.get(PROFILE_VARIABLE):
            raise
    return resolve(hosts, False, may_imply=False)  # The error is reported if the command goes so far as to use the profile.


def _target_of_job(job: str | None, target: Target) -> Target:
    from loggos.jobs.ledger.local import LocalBackend

    with closing(LocalBackend()) as local:
        clusters = local.cluster_jobs()
    used = clusters.get(job, "") if job else next(reversed(clusters.values()), "")
    hosts, slash, chroot = used.partition("/")
    if not set(hosts.split(",")).isdisjoint(target.hosts.split(",")):
        return target._replace(hosts=target.hosts.partition("/")[0] + slash + chroot)
    return Target() if used and target.source is Source.NODE else target  # without a cluster, the command looks it up


@contextmanager
def using(target: Target, *, explains_errors: bool = True) -> Iterator[None]:
    """Within the block, make this the cluster of all clients in this process and in a job's workers."""
    variables = {CLUSTER_VARIABLE: target.hosts} if target.is_implied or target.source is Source.VARIABLE else {}
    if target.is_implied and target.profile_path:
        variables[PROFILE_VARIABLE] = target.profile_path
    former = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    _targets.append(target)
    try:
        yield
    except LoggosError as error:
        code = situation_of(error).exit_code
        may_be_mistaken = code is ExitCode.FAILED and target.source is Source.CONTEXT  # as when a topic "does not exist"
        if explains_errors and (code is ExitCode.UNREACHABLE or may_be_mistaken):
            current_target().explain(error)
        raise
    finally:
        _targets.pop()
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(former)


def without_implied_cluster() -> Mapping[str, str]:
    """Return the variables that undo `using` for a user's program, which may connect to other clusters."""
    return {CLUSTER_VARIABLE: "", PROFILE_VARIABLE: ""} if current_target().is_implied else {}


def managed_target(cluster: str) -> Target:
    """Return the cluster for a command that manages one. There, this machine's node outranks a `loggos up` beside it."""
    if current_target().source is Source.NODE:
        return current_target()
    if names_cluster(cluster) or os.environ.get(PROFILE_VARIABLE) or (directory := own_node_directory()) is None:
        return current_target()._replace(hosts=cluster, credentials=choose_profile(None))
    target = node_target(directory)
    if len(_targets) > 1:
        _targets[-1] = target  # so that an error names it
    return target


def node_credentials(secrets: Path | str | None, directory: Path | str | None = None) -> Profile | None:
    if not (secrets := read_node(Path(directory)).secrets if directory else secrets):
        return None
    from loggos.security.profile import node_profile
    from loggos.security.secrets_directory import SecretsDirectory

    return node_profile(SecretsDirectory(secrets), (), ())
