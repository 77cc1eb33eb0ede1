"""`loggos init`, and how a machine that `init` or `join` has set up starts its node.

The configuration file is written last, so a machine without it has never run a node, and its setup can be repeated. A machine
with it never founds or joins again: the node starts from its secrets directory, also if its data is gone.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from loggos.app.saved_members_store import SecretsRecordStore
from loggos.base.engine_names import HOW_TO_SWITCH, PAXOS
from loggos.base.errors import ConfigError
from loggos.cli.engine_choice import choose_engine
from loggos.cli.exit_codes import CommandError, ExitCode, Situation, warn
from loggos.cli.host_address import detect_host
from loggos.cli.installation import configure_for_systemd, install
from loggos.cli.local_security import ensure_admin_profile
from loggos.cli.members_client import call_repeatable
from loggos.cli.node_files import INIT_PENDING, RESTORE_DONE, NodeFiles
from loggos.cli.node_process import make_data_directory, run_node
from loggos.cli.node_settings import MachineOptions, as_seen_locally, first_settings, validated, with_options
from loggos.cli.ports import check_ports_free
from loggos.cli.relocation import EXIT_MOVED
from loggos.cli.up import ChildNode
from loggos.client.admin_api import AdminClient
from loggos.client.membership import join_command, with_install
from loggos.host.child import lock_holders
from loggos.host.signals import exit_on_stop_signals, stop_signals
from loggos.local.installation import check_installable
from loggos.migration.import_checks import check_configuration
from loggos.migration.import_record import FIRST_LOCAL_NODE, check_no_unused_import, pending_identity
from loggos.node.config import NodeConfig, is_loopback, read
from loggos.node.membership.saved_members import founder_record
from loggos.security.profile import read_profile
from loggos.security.secrets_directory import SecretsDirectory
from loggos.storage import identity

FOUNDER: Final = 1  # the id of the node that `init` creates
TOKEN_VARIABLE: Final = "LOGGOS_JOIN_TOKEN"
_JOIN_COMMANDS: Final = 2  # enough for a cluster that tolerates a failure


@dataclass(frozen=True, slots=True)
class StartOptions:
    """How a node is started: in the foreground, or with `install` by systemd.

    `units` replaces systemd's own directory. Without `install`, the unit is written there and the node is not started.
    """

    install: bool = False
    units: Path | None = None
    as_json: bool = False

    @property
    def has_unit(self) -> bool:
        """Whether the node is left to systemd."""
        return self.install or self.units is not None

    def check(self, files: NodeFiles) -> None:
        """Raise ConfigError if the node cannot be started as requested. Changes nothing."""
        if self.has_unit:
            check_installable(files.config, files.data, self.units, starts=self.install)
        elif files.is_configured and lock_holders(str(files.data)):
            config = validated(read(files.config), files)
            hint = "see `loggos members ls`, or stop the node first to change its settings"
            raise ConfigError(f"this machine is already running as node {config.id} of cluster {config.cluster!r}: {hint}")


def init(
    files: NodeFiles, cluster: str | None, machine: MachineOptions, start: StartOptions, consensus: str | None = None
) -> int:
    """Run `loggos init`: create a one-node cluster unless this machine already has a node, and start it. Return the exit code."""
    start.check(files)
    if files.is_configured:
        config = update_config(files, machine, cluster, consensus)
    else:
        if cluster is None:
            imported = pending_identity(files.data)
            cluster = imported.cluster if imported else "loggos"
        config = prepare_founder(files, machine, cluster, choose_engine(consensus, [files.data]))
    if files.read(INIT_PENDING) is None:
        return start_member(files, config, start)
    return start_founder(files, config, start)


def init_from_backup(
    files: NodeFiles,
    cluster: str | None,
    machine: MachineOptions,
    start: StartOptions,
    url: str,
    backup: str,
    consensus: str | None = None,
) -> NoReturn:
    """Found a cluster with the contents of a backup, or of the newest one if `backup` is "". Otherwise like `init`."""
    from loggos.app.backup.repository import Repository
    from loggos.app.backup.restore import Restore, check_empty
    from loggos.cli.backup import working

    start.check(files)
    has_node = (files.data / identity.PATH).exists() and not (files.data / identity.RESTORING).exists()
    if files.is_configured and has_node:
        restored = files.read(RESTORE_DONE)
        if restored is None or backup not in ("", restored):
            hint = "omit --restore to start that node, or name an empty --data and --config-dir"
            raise ConfigError(f"the backup is not restored, because {files.data} holds the data of a node: {hint}")
        warn(f"nothing is restored, because this node has already started from backup {restored}")
        update_config(files, machine, cluster, consensus)
    elif files.is_configured and files.read(INIT_PENDING) is None:
        hint = f"omit --restore to let the node rejoin it, or delete {files.directory} to start another from the backup"
        raise ConfigError(f"this machine belongs to an existing cluster: {hint}")
    else:
        check_empty(files.data)  # also before the check of the backup, which takes long
        repository = Repository(url)
        with working() as progress:
            manifest = repository.manifest(backup)
            restore = Restore(repository, manifest, progress)
            restore.load()  # a damaged backup leaves the machine untouched
            if files.is_configured:
                config = update_config(files, machine, cluster, consensus)
            else:
                config = prepare_founder(files, machine, cluster or manifest.cluster, consensus or manifest.consensus)
            restore.write(config, lambda: files.write(RESTORE_DONE, manifest.name))
        warn(f"restored backup {manifest.name}")
    # A fresh process has no URL with credentials among its arguments, and no thread of fsspec that would make forking unsafe.
    flags = ["--install"] * start.install + ["--json"] * start.as_json + [f"--unit-dir={start.units}"] * bool(start.units)
    _replace_process("init", f"--config-dir={files.directory}", *flags)


def _replace_process(*words: str) -> NoReturn:
    """Replace this process by `loggos` with the arguments `words`, and leave any join token out of its environment."""
    environment = {name: value for name, value in os.environ.items() if name != TOKEN_VARIABLE}
    os.execve(sys.executable, [sys.executable, "-P", "-m", "loggos", *words], environment)


def prepare_founder(files: NodeFiles, machine: MachineOptions, cluster: str = "loggos", consensus: str = PAXOS) -> NodeConfig:
    """Write the configuration of a cluster's first node, and its secrets with a fresh CA. Starts nothing.

    Raises ConfigError, before it writes anything, if a port is in use or the directories hold the files of another node.
    """
    secrets = SecretsDirectory(files.secrets)
    is_repeated = files.read(INIT_PENDING) is not None
    if files.is_configured or (secrets.exists() and not is_repeated):
        raise ConfigError(f"{files.directory} belongs to an existing cluster: name another --config-dir, or delete it")
    check_no_data(files)
    table = first_settings(files, cluster, FOUNDER, machine, detect_host) | {"consensus": consensus}
    config = validated(table, files)
    check_configuration(config)  # the name cannot be changed once it is written
    check_ports_free(config)
    make_data_directory(files.data)
    files.write(INIT_PENDING, "`loggos init` has not finished: run it again.\n")
    if not secrets.exists():
        secrets.create(cluster, time.time())
    records = SecretsRecordStore(str(files.secrets), FOUNDER)
    if records.read() is None:
        records.write(founder_record(FOUNDER))
    files.write_config(table)
    return config


def check_no_data(files: NodeFiles) -> None:
    """Raise ConfigError if a machine that is being set up for the first time already has a node's data in its data directory."""
    check_no_unused_import(files.data / FIRST_LOCAL_NODE)
    if files.has_data:
        hint = "name its configuration with --config-dir, or use an empty --data"
        raise ConfigError(f"{files.data} holds the data of a node, but {files.config} does not exist: {hint}")


def update_config(
    files: NodeFiles, machine: MachineOptions, cluster: str | None = None, consensus: str | None = None
) -> NodeConfig:
    """Apply the command-line options in `machine` to a node's configuration file, and return the resulting configuration.

    Raises ConfigError if that is invalid, or if `cluster` or `consensus` is given and differs from the configured one.
    """
    table = read(files.config)
    former = validated(table, files)
    if cluster is not None and cluster != former.cluster:
        raise ConfigError(f"this machine is node {former.id} of cluster {former.cluster!r}: omit --name, or use another --data")
    if consensus not in (None, former.consensus):
        what = f"this machine's cluster has the consensus engine {former.consensus}, not {consensus}"
        raise ConfigError(f"{what}: omit --consensus, or use another --data and --config-dir. {HOW_TO_SWITCH}")
    if not former.address:
        raise ConfigError(f"{files.config} has no key address: start this node with `loggos node --config {files.config}`")
    changed = with_options(table, machine)
    if changed == table:
        return former
    config = validated(changed, files)
    files.write_config(changed)
    if config.address != former.address:
        warn(f"node {config.id} moves from {former.address} to {config.address}")
        if files.admin_profile.exists():
            _move_in_profile(files.admin_profile, former, config)
    return config


def _move_in_profile(path: Path, former: NodeConfig, config: NodeConfig) -> None:
    """Update the client profile (connection settings) at `path` after a node's addresses changed from `former` to `config`."""
    moved = {former.client_address: config.client_address, former.console_address: config.console_address}
    read_profile(path).with_moved(moved).save(path)


def start_member(files: NodeFiles, config: NodeConfig, start: StartOptions) -> int:
    """Hand the node to systemd and return 0, or replace this process with the node.

    Replacing the process removes the join token from its arguments and its environment, where `ps` would show it.
    """
    config = _leave_runner_to_systemd(files, config, start)
    lines = [f"This machine is node {config.id} of cluster {config.cluster!r}, at {config.address}."]
    if start.has_unit:
        lines.append(install(files, config, start.units, starts=start.install))
    print(json.dumps(_describe(files, config)) if start.as_json else "\n".join(lines), flush=True)
    if not start.has_unit:
        _replace_process("node", "--config", str(files.config))
    return ExitCode.OK


def _leave_runner_to_systemd(files: NodeFiles, config: NodeConfig, start: StartOptions) -> NodeConfig:
    return configure_for_systemd(files, config, is_system_wide=start.units is None) if start.has_unit else config


def _describe(files: NodeFiles, config: NodeConfig) -> dict[str, object]:
    addresses = {"address": config.address, "zookeeper": config.client_address, "console": config.console_address}
    addresses |= {"ui": config.ui_url} if config.ui_url else {}
    return {"cluster": config.cluster, "node": config.id, **addresses, "config": str(files.config), "data": config.data}


def start_founder(files: NodeFiles, config: NodeConfig, start: StartOptions) -> int:
    """Start a cluster's first node, write the administrator's profile, and print join commands. Return the exit code."""
    config = _leave_runner_to_systemd(files, config, start)
    local = as_seen_locally(config)
    with _child_node(config, quiet=start.has_unit) as child:
        profile = ensure_admin_profile([local], files.admin_profile)
        _move_in_profile(files.admin_profile, local, config)
        api = AdminClient(profile.consoles, profile)
        commands = [join_command(call_repeatable(api, "members/token")) for _ in range(_JOIN_COMMANDS)]
        files.write(INIT_PENDING, None)
        if not start.has_unit:
            _announce(files, config, commands, start, "The node runs until Ctrl-C. The same command starts it again.")
            if (code := _wait_for_exit(child)) == EXIT_MOVED:
                _replace_process("node", "--config", str(files.config))
            return code
    how_it_runs = install(files, config, start.units, starts=start.install)
    _announce(files, config, commands, start, how_it_runs)
    return ExitCode.OK


def _announce(files: NodeFiles, config: NodeConfig, commands: list[str], start: StartOptions, how_it_runs: str) -> None:
    if is_loopback(config.own_address[0]):
        warn(f"only this machine can reach {config.own_address[0]}: for other machines to join, start it with --advertise")
    if start.as_json:
        print(json.dumps({**_describe(files, config), "profile": str(files.admin_profile), "join": commands}), flush=True)
        return
    lines = [
        f"Cluster {config.cluster!r} is ready, with node {config.id} at {config.own_address[0]}. {how_it_runs}",
        f"\nTo use it as the administrator:\n\n    export LOGGOS_PROFILE={files.admin_profile}",
        *([f"\nOr open the console, and sign in with that profile: {config.ui_url}"] if config.ui_url else []),
        "\nTo tolerate a failure, run one of these on each of two more machines. Each works once, within an hour:\n",
        *(f"    {with_install(command) if start.has_unit else command}" for command in commands),
        "\n`loggos members token` prints more, and `loggos members ls` shows the nodes.",
    ]
    print("\n".join(lines), flush=True)


@contextmanager
def _child_node(config: NodeConfig, *, quiet: bool) -> Iterator[ChildNode]:
    """A context manager that runs a node in a child process. It waits until the node accepts clients, and yields the child.

    Leaving the block, or a signal such as SIGTERM, stops the node.
    """
    reports, report_to = os.pipe()
    lifeline, lifeline_writer = os.pipe()
    sys.stdout.flush()
    child = ChildNode(config, os.fork(), reports)
    if not child.pid:
        code: int = ExitCode.FAILED
        try:
            os.close(reports)
            os.close(lifeline_writer)
            exit_on_stop_signals(is_graceful=True)
            code = run_node(config, report_to, quiet=quiet, lifeline=lifeline)
        finally:
            if (error := sys.exc_info()[1]) is not None:
                sys.excepthook(type(error), error, error.__traceback__)
            os._exit(code)
    os.close(report_to)
    os.close(lifeline)
    handlers = {number: signal.signal(number, lambda *_: sys.exit(ExitCode.OK)) for number in stop_signals()}
    try:
        while child.is_starting:
            for warning in child.read_messages():
                warn(warning)
        if child.error:
            raise CommandError(Situation.INVALID_INPUT if child.is_config_error else Situation.UNHEALTHY, child.error)
        child.close_pipe()
        yield child
    finally:
        if child.pid:
            with suppress(ProcessLookupError, ChildProcessError):  # it was reaped just before a signal arrived
                os.kill(child.pid, signal.SIGTERM)
                _wait_for_exit(child)
        os.close(lifeline_writer)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _wait_for_exit(child: ChildNode) -> int:
    code = os.waitstatus_to_exitcode(os.waitpid(child.pid, 0)[1])
    child.pid = 0
    return code if code >= 0 else ExitCode.FAILED
