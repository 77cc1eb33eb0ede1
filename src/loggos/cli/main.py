"""The top level of `loggos`: the table of commands, and the translation of errors into one line and an exit code.

Only the module of the command that runs is imported, so adding a command does not slow down the others. Output is formatted for
people on a terminal and is plain text elsewhere; `--json` is for programs.
"""

from __future__ import annotations

import errno
import gc
import io
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from difflib import get_close_matches
from importlib import import_module
from textwrap import TextWrapper
from typing import Annotated, Any, Final

import typer

from loggos import __version__
from loggos.base.errors import InputError, LoggosError
from loggos.base.extras import extra_of, failed_import
from loggos.cli.exit_codes import ExitCode, Situation, situation_of, warn
from loggos.cli.framework import SHORT_HELP, Application, CommandGroup, narrowed, use_terminal_style
from loggos.cli.process_setup import Command

_DEPLOY: Final = "Deploy applications"
_OPERATE: Final = "Run the machines"
_FIRST_PANELS: Final = (_DEPLOY, _OPERATE)  # what a team that deploys applications needs
_APPLICATIONS: Final = "Applications"
_MACHINES: Final = "Machines"
_DATA: Final = "Data"
_ACCESS: Final = "Access"
_LEARNING: Final = "Learning"
COMMANDS: Final = (
    Command("fleet", _DEPLOY, "Deploy, inspect, restart and revert applications.", "loggos.cli.fleet.app:fleet_app"),
    Command("secret", _DEPLOY, "Manage the secrets that applications receive.", "loggos.cli.secret:secret_app"),
    Command("db", _DEPLOY, "Inspect, query and restore databases.", "loggos.cli.db:db_app"),
    Command("up", _OPERATE, "Start a cluster on this machine.", "loggos.cli.cluster:up"),
    Command("setup", _OPERATE, "Make machines a cluster, or add them to one, through SSH.", "loggos.cli.machines:setup"),
    Command("status", _OPERATE, "Show the addresses and health of nodes and services.", "loggos.cli.cluster:status"),
    Command("backup", _OPERATE, "Back up the cluster, and verify and prune its backups.", "loggos.cli.backup:backup_app"),
    Command("upgrade", _OPERATE, "Upgrade a cluster's machines to this version, through SSH.", "loggos.cli.machines:upgrade"),
    Command("run", _APPLICATIONS, "Run a command on the cluster, and show its output.", "loggos.cli.fleet.run:run"),
    Command("volume", _APPLICATIONS, "Manage the volumes in which services keep their data.", "loggos.cli.volume:volume_app"),
    Command("proxy", _APPLICATIONS, "Balance HTTP requests over the replicas of services.", "loggos.cli.proxy:proxy"),
    Command("top", _APPLICATIONS, "Show what nodes, services, topics and files use.", "loggos.cli.fleet.usage:top"),
    Command("plan", _APPLICATIONS, "Size a cluster, forecast load and choose services.", "loggos.cli.plan:plan_app"),
    Command("console", _APPLICATIONS, "Serve the web console of a cluster.", "loggos.cli.console:console"),
    Command("down", _MACHINES, "Stop the cluster that `up` started.", "loggos.cli.cluster:down"),
    Command("context", _MACHINES, "Show and switch the current cluster.", "loggos.cli.context:context_app"),
    Command("alert", _MACHINES, "Send problems to mail, chat or a webhook.", "loggos.cli.alert:alert_app"),
    Command("members", _MACHINES, "List, add, drain, remove and replace nodes.", "loggos.cli.members:members_app"),
    Command("restore", _MACHINES, "Start a new cluster from a backup.", "loggos.cli.backup:restore"),
    Command("recover", _MACHINES, "Recover after a majority of nodes has lost its data.", "loggos.cli.cluster:recover"),
    Command("import", _MACHINES, "Start a new cluster from ZooKeeper's data.", "loggos.cli.import_zookeeper:import_app"),
    Command("doctor", _MACHINES, "Check this machine before or after installation.", "loggos.cli.doctor:doctor"),
    Command("init", _MACHINES, "Start a secured cluster that other machines can join.", "loggos.cli.setup_commands:init"),
    Command("join", _MACHINES, "Add this machine to a cluster.", "loggos.cli.setup_commands:join"),
    Command("restart", _MACHINES, "Restart this machine's node once it can be spared.", "loggos.cli.installation:restart"),
    Command("uninstall", _MACHINES, "Stop this machine's node, and remove its units.", "loggos.cli.installation:uninstall"),
    Command("firewall", _MACHINES, "Admit only members to this machine's private ports.", "loggos.cli.firewall:firewall_app"),
    Command("node", _MACHINES, "Run one node of a cluster.", "loggos.cli.cluster:node"),
    Command("zookeeper", _MACHINES, "Run one node from ZooKeeper's zoo.cfg.", "loggos.cli.zookeeper:zookeeper"),
    Command("runner", _MACHINES, "Run the process that starts a node's tasks, for systemd.", "loggos.cli.runner:runner"),
    Command("znode", _DATA, "Read, write and watch znodes (ZooKeeper).", "loggos.cli.znode:znode_app"),
    Command("lock", _DATA, "Run a command under a lock, and inspect and break locks.", "loggos.cli.lock.app:lock_app"),
    Command("topic", _DATA, "Manage topics, and send and read records (Kafka).", "loggos.cli.topic:topic_app"),
    Command("group", _DATA, "Manage consumer groups and their offsets (Kafka).", "loggos.cli.topic:group_app"),
    Command("fs", _DATA, "Manage files, with the commands of `hdfs dfs`.", "loggos.cli.fs.main:fs_app"),
    Command("table", _DATA, "Copy topics into Apache Iceberg tables, and manage those.", "loggos.cli.table:table_app"),
    Command("sql", _DATA, "Query topics, tables, files and metrics with SQL.", "loggos.cli.sql:sql"),
    Command("erase", _DATA, "Erase a key or a deleted file from the disks of all nodes.", "loggos.cli.erase:erase_app"),
    Command("job", _DATA, "Run and manage MapReduce jobs.", "loggos.cli.job.main:job_app"),
    Command("hadoop", _DATA, "Stand in for the `hadoop` command in scripts and mrjob.", "loggos.cli.job.hadoop:hadoop_app"),
    Command("user", _ACCESS, "Manage users, and write their profiles.", "loggos.cli.users:user_app"),
    Command("grant", _ACCESS, "Allow a user or a role to use a service.", "loggos.cli.grants:grant"),
    Command("revoke", _ACCESS, "Remove grants of a user or a role.", "loggos.cli.grants:revoke"),
    Command("grants", _ACCESS, "List the grants of all users and roles.", "loggos.cli.grants:list_grants"),
    Command("access-key", _ACCESS, "Manage the access keys of S3 clients.", "loggos.cli.access_keys:access_key_app"),
    Command("client-config", _ACCESS, "Print the settings for a stock client.", "loggos.cli.client_config:client_config"),
    Command("secure", _ACCESS, "Secure a running cluster, and rotate its CA.", "loggos.cli.secure:secure_app"),
    Command("help", _LEARNING, "Explain a command, or list all commands.", "loggos.cli.main:show_help"),
)
_OVERVIEW: Final = """\
Usage: loggos [OPTIONS] COMMAND [ARGS]...

{first}

Further commands, which `loggos help` and `loggos help COMMAND` explain:
{further}

Options: --version, --install-completion, --show-completion, --help"""
_WRITE_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


def _overview(commands: Sequence[Command]) -> str:
    """Return the top-level help. Only the first commands have summaries, so that it fits a screen of 80 columns and 24 lines."""
    panels: dict[str, list[Command]] = {}
    for command in commands:
        panels.setdefault(command.panel, []).append(command)

    first = []
    for panel in _FIRST_PANELS:
        first.append(f"{panel}:")
        first.extend(f"  {command.name:<8} {command.summary}" for command in panels.pop(panel))

    width = max(map(len, panels)) + len(":")
    wrapper = TextWrapper(80, subsequent_indent=" " * (width + 3), break_on_hyphens=False)
    further = []
    for panel, members in panels.items():
        names = " ".join(command.name for command in members)
        further.append(wrapper.fill(f"  {panel + ':':<{width}} {names}"))
    return _OVERVIEW.format(first="\n".join(first), further="\n".join(further))


def _root(version: Annotated[bool, typer.Option("--version", help="Print the version and exit.")] = False) -> None:
    if version:
        print(f"loggos {__version__}")
        raise typer.Exit


def _placeholder() -> None:
    """Do nothing. This stands in for each command in `loggos --help`, so that listing the commands imports none of them."""


def show_help(
    context: typer.Context,
    names: Annotated[list[str] | None, typer.Argument(metavar="COMMAND", help="A command, and any subcommand")] = None,
) -> None:
    """Explain a command. Without one, list all commands with their summaries.

    Example: loggos help topic create
    """
    found: Any = context.find_root()
    if not names:
        formatter = found.make_formatter()
        found.command.format_commands(found, formatter)
        print(formatter.getvalue(), end="")
        return
    for name in names:
        commands = getattr(found.command, "commands", {})
        if name not in commands:
            near = get_close_matches(name, [each for each in commands if not commands[each].hidden], 1)
            hint = f"did you mean {near[0]}?" if near else f"see `{found.command_path} --help`"
            raise InputError(f"`{found.command_path}` has no command {name!r}: {hint}")
        found = typer.Context(commands[name], parent=found, info_name=name, **commands[name].context_settings)
    print(found.get_help())


def build_app(tools: Sequence[Command] = (), words: Sequence[str] | None = None) -> typer.Typer:
    """Return the Typer application with all commands, including the additional ones in `tools` (tour, bench and sim).

    With `words`, only what that command line needs is imported and built. Without, the whole tree is.
    """
    commands = [*COMMANDS, *tools]
    asks_help = words is not None and list(words[:1]) == ["help"]
    named = [command for command in commands if words and command.name in words[: 2 if asks_help else 1]]

    class RootGroup(CommandGroup):
        def list_commands(self, ctx: object) -> list[str]:
            return [command.name for command in commands if command.name in self.commands]  # Typer would list groups last

        def format_help(self, ctx: object, formatter: Any) -> None:
            formatter.write(_overview(commands))

    app = Application(name="loggos", cls=RootGroup, no_args_is_help=True, pretty_exceptions_enable=False)
    app.callback(invoke_without_command=True)(_root)
    for command in named if named and not asks_help else commands:
        module, _, name = command.target.partition(":")
        target = getattr(import_module(module), name) if command in named or words is None else _placeholder
        settings = SHORT_HELP if command in tools else None
        if isinstance(target, typer.Typer):
            group = narrowed(target, words[1:] if words and not asks_help else ())
            app.add_typer(
                group, name=command.name, short_help=command.summary, rich_help_panel=command.panel, context_settings=settings
            )
        else:
            app.command(command.name, short_help=command.summary, rich_help_panel=command.panel, context_settings=settings)(
                target
            )
    return app


def prepare_streams() -> None:
    """Make the standard streams safe to use: a closed input is empty, a closed output discards, and unencodable text is "?"."""
    if sys.stdin is None:
        sys.stdin = open(os.devnull)  # noqa: SIM115 (lives as long as the process)
    with suppress(OSError):  # Python would take a pause in a non-blocking input for its end.
        os.set_blocking(sys.stdin.fileno(), True)
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115 (lives as long as the process)
    if isinstance(getattr(sys.stdout, "buffer", None), io.RawIOBase):
        # With PYTHONUNBUFFERED, Python ignores a partial write, so a disk that fills up would cut the output without an error.
        sys.stdout = open(sys.stdout.fileno(), "w", buffering=1, encoding=sys.stdout.encoding, closefd=False)  # noqa: SIM115
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")


def _words() -> list[str]:
    """Return the command line's arguments. During shell completion, return only the first, read from the environment."""
    if "_LOGGOS_COMPLETE" in os.environ:
        return (os.environ.get("COMP_WORDS") or os.environ.get("_TYPER_COMPLETE_ARGS", "")).split()[1:2]
    return sys.argv[1:]


def _run(tools: Sequence[Command]) -> None:
    words = _words()
    gc.disable()  # imports leave almost no garbage
    app = build_app(tools, words)
    gc.freeze()  # spares later garbage collections, and the one at exit, all imported objects
    gc.enable()
    use_terminal_style(app)
    if not words:
        app.rich_markup_mode = None  # or Typer would assume that Rich has printed the help
    stdout = sys.stdout  # After a broken pipe, Typer replaces it with a wrapper that hides the error until the exit.
    try:
        app(prog_name="loggos")
    finally:
        stdout.flush()  # here a failure can still be reported


def main(tools: Sequence[Command] = ()) -> None:
    """Run the command in `sys.argv` and exit. An expected error becomes one line on standard error and an exit code."""
    prepare_streams()
    try:
        _run(tools)
    except LoggosError as error:
        warn(str(error))
        sys.exit(situation_of(error).exit_code)
    except ImportError as error:
        if not extra_of(error):
            raise
        warn(failed_import("this command", error))
        sys.exit(Situation.INVALID_INPUT.exit_code)
    except UnicodeEncodeError as error:
        if error.encoding != "utf-8":  # UTF-8 fails only on the surrogates that stand for an argument's undecodable bytes
            raise
        warn(f"{error.object!r} is not valid UTF-8: check the arguments and the terminal's encoding")
        sys.exit(Situation.INVALID_INPUT.exit_code)
    except OSError as error:
        is_write_error = error.errno in _WRITE_ERRORS and error.filename is None
        if is_write_error:
            warn(Situation.OUTPUT_FAILED.template.format(reason=error.strerror))
        elif not isinstance(error, BrokenPipeError):
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or the flush at exit would fail again
        sys.exit(ExitCode.FAILED)


if __name__ == "__main__":
    main()
