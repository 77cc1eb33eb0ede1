"""The commands that run and inspect a cluster: `up`, `node`, `status` and `recover`. This module only declares their options."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any

import typer
from typer import Option

from loggos.base.errors import ConfigError
from loggos.base.limits import STATUS_TIMEOUT_MS
from loggos.cli.exit_codes import ExitCode, Situation, warn
from loggos.cli.framework import (
    DEFAULT_CLUSTER,
    ClusterOption,
    GivenCluster,
    JsonOption,
    YesOption,
    choice_option,
    consensus_option,
)

FormerClusterName = Annotated[str | None, Option("--cell", hidden=True)]  # the released spelling of --cluster NAME

SAMPLE_INTERVALS = ("1s", "2s", "5s", "10s", "15s", "30s", "60s")  # the values of fleet.sample_s


def up(
    nodes: Annotated[int, Option(help="Number of nodes, 1 to 7")] = 3,
    data: Annotated[str | None, Option(metavar="DIR", help="Data directory [default: ./loggos-data]")] = None,
    base_port: Annotated[
        int | None,
        Option(metavar="PORT", help="First port. Node i uses ten ports from PORT + 10·(i-1) [default: standard ports]"),
    ] = None,
    ephemeral: Annotated[bool, Option(help="Use a temporary directory, inside --data if given, and delete it at exit")] = False,
    restart: Annotated[bool, Option(help="Restart a node when it dies")] = False,
    advertise: Annotated[
        str, Option(metavar="HOST", help="Listen on all interfaces, and advertise this host to remote clients")
    ] = "",
    trust: Annotated[
        list[str] | None, Option(metavar="NETWORK", help="Accept the WebHDFS user.name of clients in this network; repeatable")
    ] = None,
    secure: Annotated[bool, Option(help="Require TLS and a user, and write the administrator's profile into DIR")] = False,
    fleet: Annotated[
        bool | None, Option(help="Run services and tasks until this command ends [default: unless --advertise lacks --secure]")
    ] = None,
    sample_interval: Annotated[str, choice_option(SAMPLE_INTERVALS, "Time between two samples of the history")] = "10s",
    console: Annotated[bool, Option(help="Serve the web console, on port 8090 or at --base-port + 9")] = True,
    consensus: Annotated[str | None, consensus_option("the data directory's, or paxos")] = None,
    as_json: JsonOption = False,
) -> None:
    """Start a cluster on this machine.

    The cluster runs in the foreground until SIGTERM, SIGINT or SIGHUP. The exit code is 1 if a node could not start.

    Example: loggos up --nodes 1 --ephemeral
    """
    from loggos.cli.up import UpOptions
    from loggos.cli.up import up as run_up

    if data == "":  # as a path, it would mean the working directory
        raise ConfigError("--data is empty: name a directory")
    directory = Path(data) if data else None if ephemeral else Path("loggos-data")
    options = UpOptions(
        nodes,
        directory,
        ephemeral,
        base_port,
        as_json,
        restart,
        advertise=advertise,
        trust=tuple(trust or ()),
        secure=secure,
        fleet=runs_fleet(fleet, secure=secure, advertise=advertise),
        sample_s=int(sample_interval.removesuffix("s")),
        console=console,
        consensus=consensus,
    )

    def announce(description: dict[str, Any]) -> None:
        if as_json:
            print(json.dumps(description), flush=True)
        else:
            from loggos.cli.tables import show_nodes

            show_nodes(description)

    raise typer.Exit(run_up(options, announce, warn))


def node(
    config: Annotated[Path | None, Option(metavar="FILE", help="The node's TOML configuration file")] = None,
    number: Annotated[int | None, Option("--id", "--node", help="This node's id")] = None,
    cluster: Annotated[str | None, Option(metavar="NAME", help="Name of the cluster [default: loggos]")] = None,
    data: Annotated[str | None, Option(metavar="DIR", help="Data directory")] = None,
    host: Annotated[str | None, Option(help="Address to listen on [default: the host of its peer address]")] = None,
    voter: Annotated[
        list[str] | None, Option(metavar="ID=HOST:PORT", help="Peer address of a voter; once for each, including this node")
    ] = None,
    learner: Annotated[list[str] | None, Option(metavar="ID=HOST:PORT", help="Peer address of a learner; once for each")] = None,
    base_port: Annotated[int | None, Option(metavar="PORT", help="Serve ZooKeeper on PORT and the console on PORT + 3")] = None,
    zookeeper_port: Annotated[int | None, Option(metavar="PORT", help="Port for ZooKeeper clients [default: 2181]")] = None,
    console_port: Annotated[int | None, Option(metavar="PORT", help="Port for metrics and status [default: 8080]")] = None,
    tick_ms: Annotated[int | None, Option(help="Tick length; session timeouts are 2 to 20 ticks [default: 2000]")] = None,
    connections_per_address_max: Annotated[
        int | None, Option(help="Connection limit per client address; 0 derives it from the node's limit [default: 0]")
    ] = None,
    consensus: Annotated[str | None, consensus_option("paxos")] = None,
    insecure: Annotated[bool, Option(help="Allow public addresses without TLS and authentication")] = False,
    former_cluster: FormerClusterName = None,
) -> None:
    """Run one node of a cluster.

    The node runs in the foreground, as systemd and containers expect. Configure it with a file, with flags, or with both: a flag
    overrides the file's key.

    Example: loggos node --config /etc/loggos.toml
    """
    from loggos.app.services.registry import sections
    from loggos.cli.node_flags import config_overrides
    from loggos.cli.node_process import run_node
    from loggos.cli.ports import picked_ports
    from loggos.node.config import load

    changes = config_overrides(
        id=number,
        cluster=former_cluster if cluster is None else cluster,
        data=data,
        host=host,
        consensus=consensus,
        voters=voter or (),
        learners=learner or (),
        base_port=base_port,
        zookeeper_port=zookeeper_port,
        console_port=console_port,
        tick_ms=tick_ms,
        connections_per_address_max=connections_per_address_max,
    )
    if config is None and (missing := [f"--{key.rstrip('s')}" for key in ("id", "data", "voters") if key not in changes]):
        raise ConfigError(f"a node needs --config, or --id, --data and every --voter: {missing[0]} is missing")
    with picked_ports(load(config, changes, insecure=insecure, sections=sections())) as settings:
        raise typer.Exit(run_node(settings))


def status(
    cluster: ClusterOption = DEFAULT_CLUSTER,
    only: Annotated[bool, Option("--only", help="With one address, show only that node")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show the addresses and health of nodes and services.

    With a profile or one address, show the whole cluster; with several addresses, only those nodes. The exit code is 1 if a node
    or a service is down, and 3 if no node serves.

    Example: loggos status --cluster 127.0.0.1:2181
    """
    from loggos.cli.probe import UnreachableError, require_cluster
    from loggos.cli.status import NO_LEADER, cluster_status, exit_code, parse_cluster, unlisted_nodes
    from loggos.cli.tables import show_status

    try:
        require_cluster(",".join(parse_cluster(cluster)))
    except UnreachableError as error:
        if as_json:
            print(json.dumps({"nodes": [{"address": at, "error": failure.reason} for at, failure in error.failures.items()]}))
        raise
    nodes = cluster_status(cluster, STATUS_TIMEOUT_MS / 1000, only)
    is_list_of_profile = "," in cluster and not isinstance(cluster, GivenCluster)
    if is_list_of_profile and not only:
        nodes += unlisted_nodes(nodes, STATUS_TIMEOUT_MS / 1000)
    if as_json:
        print(json.dumps({"nodes": nodes}))
    else:
        show_status(nodes)
    code = exit_code(nodes)
    if code == ExitCode.UNREACHABLE and any(each["error"] == NO_LEADER for each in nodes):
        raise Situation.NO_LEADER.error(address=cluster)
    raise typer.Exit(code)


def recover(
    data: Annotated[Path, Option(metavar="DIR", help="Data directory of the stopped node")],
    yes: YesOption = False,
    voters: Annotated[str | None, Option(metavar="1,2,3", help="Voters of the recovered cluster [default: the same ids]")] = None,
    number: Annotated[int | None, Option("--id", help="The node's id, if the directory has lost its identity")] = None,
    cluster: Annotated[
        str | None, Option(metavar="NAME", help="The cluster's name, if the directory has lost its identity")
    ] = None,
    consensus: Annotated[str | None, consensus_option("the directory's, or paxos if that is unreadable")] = None,
    rejoin: Annotated[
        bool, Option("--rejoin", help="Join a cluster recovered on another node, keeping blocks and partitions")
    ] = False,
    former_cluster: FormerClusterName = None,
) -> None:
    """Recover after a majority of nodes has lost its data.

    The state of one stopped node becomes the state of a new cluster. Writes that this node lacks are lost permanently.

    Example: loggos recover --data /var/lib/loggos
    """
    from loggos.cli.recover import parse_voter_ids, run

    name = former_cluster if cluster is None else cluster
    voter_ids = None if voters is None else parse_voter_ids(voters)
    raise typer.Exit(run(data, yes, rejoin, cluster=name, node=number, voters=voter_ids, consensus=consensus))


def runs_fleet(fleet: bool | None = None, *, secure: bool = False, advertise: str | None = None) -> bool:
    """Return whether `loggos up` serves the fleet. An open peer port would let anyone run code, so it needs `--fleet`."""
    return (secure or not advertise) if fleet is None else fleet
