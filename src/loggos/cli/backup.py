"""`loggos backup` and `loggos restore`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import groupby, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
import typer
from typer import Option

from loggos.backups.messages import BackupError
from loggos.backups.records.endpoints import BACKUP_REPORT, CommandResult
from loggos.backups.records.schedule import REASON_CHARS_MAX
from loggos.backups.repository import verify_and_prune
from loggos.backups.repository.manifest import Manifest
from loggos.backups.repository.omissions import abridged, left_out_words
from loggos.backups.repository.outcome import Outcome
from loggos.backups.repository.verify_and_prune import Verifier
from loggos.backups.scheduled.client import ScheduleClient, location_of
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.sizes import format_size
from loggos.cli.backup_drill import drill, print_protections, protection_keys, read_protections, status
from loggos.cli.backup_output import Url, conclude, format_time, working
from loggos.cli.backup_schedule import dismiss, schedule_app
from loggos.cli.backup_take_over import take_over
from loggos.cli.connection import AdminOptions
from loggos.cli.exit_codes import CommandError, ExitCode, Situation, warn
from loggos.cli.framework import (
    DEFAULT_CHOICE,
    ClusterOption,
    CommandGroup,
    JsonOption,
    command_group,
    consensus_option,
)
from loggos.cli.partial_restore import AsOption, PathOption, RepublishOption, TableOption, TopicOption, restore_selection, select
from loggos.cli.passphrase import PassphraseFileOption, UnencryptedOption, open_repository, repository_to_write
from loggos.cli.restore_source import (
    LatestOption,
    RehearsalOption,
    RestoreSource,
    SavedSecretsOption,
    TakeOverOption,
    WithoutSecretsOption,
)
from loggos.cli.tables import show
from loggos.client.admin_api import AdminClient, AdminError
from loggos.host.signals import unwind_on_stop_signals
from loggos.protocols.api.security import SECURITY_CALLER
from loggos.security.node_directory import own_node_directory

if TYPE_CHECKING:
    from loggos.node.config import NodeConfig

_REPORT_TIMEOUT_S: Final = 10.0
_PROBLEMS_SHOWN: Final = 10
_NOT_FOLDERS: Final = ("list", "restore", "rm", "help")  # more likely a mistaken command than the place for a backup


class _BackupGroup(CommandGroup):
    """Takes `loggos backup URL` for `loggos backup create URL`, and `loggos backup` without one for `loggos backup status`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = self.commands["status"].params if "status" in self.commands else []  # A named command is the only one loaded.
        takes_value = {flag: not getattr(each, "is_flag", False) for each in options for flag in each.opts}
        words = [word for before, word in pairwise(["", *args]) if not takes_value.get(before)]
        if all(word.partition("=")[0] in takes_value for word in words) and not ctx.resilient_parsing:
            args = ["status", *args]
        elif args and args[0] not in (*self.commands, *_NOT_FOLDERS, "--help"):
            if args[0].isalpha() and not Path(args[0]).exists() and not ctx.resilient_parsing:
                warn(f"`loggos backup` has no command {args[0]}, so it takes that for the folder {Path(args[0]).absolute()}")
            args = ["create", *args]
        return super().parse_args(ctx, args)


backup_app = command_group(
    "Back up the cluster, and manage its backups. `loggos backup URL` is short for `loggos backup create URL`, and "
    "`loggos backup` for `loggos backup status`.\n\n"
    "Example: loggos backup /mnt/backups/loggos",
    _BackupGroup,
)
backup_app.add_typer(schedule_app, name="schedule")
backup_app.command()(dismiss)
backup_app.command()(drill)
backup_app.command()(status)
backup_app.command("take-over")(take_over)


def _summary(manifest: Manifest) -> dict[str, Any]:
    return {
        "name": manifest.name,
        "cluster": manifest.cluster,
        "time": format_time(manifest.wall_ms),
        "index": manifest.index,
        "partitions": len(manifest.partitions),
        "blocks": len(manifest.blocks),
        "bytes": manifest.size,
        "warnings": list(manifest.outcome.warnings),
        "left_out": list(manifest.outcome.left_out),
    }


@backup_app.command()
def create(
    admin: AdminOptions,
    url: Url,
    full: Annotated[bool, Option("--full", help="Read everything from the cluster, and repair damaged objects")] = False,
    passphrase_file: PassphraseFileOption = None,
    unencrypted: UnencryptedOption = False,
    without_secrets: Annotated[
        bool, Option("--without-secrets", help="Leave out the key of the secrets, which only an administrator may read")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Back up the running cluster.

    The backup holds what was acknowledged before it began, and the command names what it leaves out. It stores only what the
    earlier backups at URL lack. If a database or volume cannot be saved, the rest is stored, and the exit code is 1.

    It is encrypted under a passphrase, for which the command asks if none is given, and includes the key of the secrets.

    Example: loggos backup create /mnt/backups/loggos
    """
    from loggos.backups.capture.session import BackupSession
    from loggos.backups.capture.take_backup import take_backup

    with reported("backup", url, admin) as report, working() as progress:
        repository = repository_to_write(url, passphrase_file, is_declined=unencrypted)
        session = BackupSession(admin.client(), omits_secrets=without_secrets)
        unwind_on_stop_signals()
        manifest, read_bytes, stored_bytes = take_backup(session, repository, progress, is_full=full)
        report.outcome = manifest.outcome
    databases = []
    with suppress(LoggosError):  # the backup is stored regardless
        rows, _ = read_protections(admin.client())  # The other data is as recent as this backup.
        databases = [each for each in rows if each.location == repository.location]
        if databases and not as_json:
            for destination in ScheduleClient(admin.client()).destinations():
                if destination.status.location == repository.location:
                    print_protections(destination, databases, [])
    if as_json:
        totals = {"read_bytes": read_bytes, "stored_bytes": stored_bytes, "databases": protection_keys(databases)}
        print(json.dumps({**_summary(manifest), **totals, "is_encrypted": repository.has_passphrase}))
    details = f", of which {format_size(stored_bytes)} had to be stored."
    if repository.has_passphrase:
        details += " It is encrypted."
    conclude(manifest.outcome, as_json, details)


def _print_omissions(summaries: list[dict[str, Any]]) -> None:
    """Print what the backups leave out, in one line for each series of backups that are alike in that."""
    for phrases, series in groupby(summaries, key=lambda each: each["left_out"]):
        names = [each["name"] for each in series]
        if len(names) == len(summaries):
            subject = "Each backup leaves"
        else:
            subject = f"{names[0]} to {names[-1]} leave" if len(names) > 1 else f"{names[0]} leaves"
        print(f"{subject} out: {left_out_words(phrases)}.")


@backup_app.command()
def ls(url: Url, passphrase_file: PassphraseFileOption = None, as_json: JsonOption = False) -> None:
    """List the backups, the oldest first.

    Example: loggos backup ls /mnt/backups/loggos
    """
    with working():
        repository = open_repository(url, passphrase_file)
        names = repository.names()
    found = []
    for name in names:
        try:
            found.append(_summary(repository.manifest(name)))
        except BackupError as error:
            warn(str(error))
    if as_json:
        print(json.dumps({"backups": found}))
    elif found:
        rows = [
            [each["name"], each["time"], str(each["partitions"]), str(each["blocks"]), format_size(each["bytes"])]
            for each in found
        ]
        show(f"backups of {found[-1]['cluster']}", ["name", "time", "partitions", "blocks", "size"], rows)
        _print_omissions(found)
        for each in found:
            for warning in each["warnings"]:
                warn(f"{each['name']}: {warning}")
    elif not names:
        warn(f"there is no complete backup in {repository.location}")
    raise typer.Exit(ExitCode.OK if len(found) == len(names) else ExitCode.FAILED)


@backup_app.command()
def verify(
    admin: AdminOptions,
    url: Url,
    name: Annotated[str, Option("--backup", metavar="NAME", help="Verify only this backup [default: all]")] = "",
    passphrase_file: PassphraseFileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Read the backups and check every checksum.

    The exit code is 1 if a backup is damaged or lacks an object, or if there is none.

    Example: loggos backup verify /mnt/backups/loggos
    """
    from loggos.backups.offsite.archives import tail_problems

    with reported("verify", url, admin) as report, working() as progress:
        report.is_partial = bool(name)
        repository = open_repository(url, passphrase_file)
        found = Verifier(repository, progress).check([name] if name else repository.existing_names())
        damaged = [each for each in repository.names() if found.get(each)]  # a mistyped name is no damage
        tail = [] if name else tail_problems(repository, progress)
        causes = [f"backup {each} cannot be restored: {found[each][0]}" for each in damaged]
        report.damage = "; ".join([*causes, *(f"what follows the newest backup is damaged: {each}" for each in tail[:1])])
    if not found:
        raise CommandError(Situation.NEGATIVE_RESULT, "a prune has deleted every backup that was being verified: verify again")
    if as_json:
        backups = [{"name": each, "problems": problems} for each, problems in found.items()]
        print(json.dumps({"backups": backups, **({"tail_problems": tail} if tail else {})}))
    for each, problems in () if as_json else found.items():
        print(f"{each}: {'CANNOT BE RESTORED' if problems else 'intact'}")
        for problem in problems[:_PROBLEMS_SHOWN]:
            print(f"  {problem}")
        if len(problems) > _PROBLEMS_SHOWN:
            print(f"  and {len(problems) - _PROBLEMS_SHOWN} more")
    if tail and not as_json:
        print("What follows the newest backup is damaged:", *tail, sep="\n  ")
    if any(found.values()):
        advice = "take another one with `loggos backup --full`, and delete backups/NAME.json of each that stays damaged"
        raise CommandError(Situation.NEGATIVE_RESULT, f"not every backup is intact: {advice}")
    if tail:
        advice = "take another backup, which makes it unnecessary"
        raise CommandError(Situation.NEGATIVE_RESULT, f"what follows the newest backup is damaged: {advice}")


@backup_app.command()
def prune(
    admin: AdminOptions,
    url: Url,
    keep: Annotated[int, Option(metavar="N", help="How many of the newest backups to keep", show_default=False)],
    dry_run: Annotated[bool, Option("--dry-run", help="Only show what would be deleted")] = False,
    passphrase_file: PassphraseFileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete old backups, and the data that only they need.

    It also deletes what failed backups have left. It does not start while a backup is running.

    Example: loggos backup prune /mnt/backups/loggos --keep 7
    """
    from loggos.backups.scheduled.drill import drilled_backups

    with reported("prune", url, admin) as report, working() as progress:
        report.is_partial = dry_run
        unwind_on_stop_signals()
        repository = open_repository(url, passphrase_file)
        drilled = drilled_backups(repository)
        pruned = verify_and_prune.prune(repository, keep, also_keep=drilled, is_dry_run=dry_run, progress=progress.show_lock_wait)
    if as_json:
        print(json.dumps(pruned._asdict()))
        return
    for name in pruned.removed:
        print(f"{'Would delete' if dry_run else 'Deleted'} {name}")
    print(f"Backups kept: {len(pruned.kept)}. {'Would free' if dry_run else 'Freed'} {format_size(pruned.freed_bytes)}.")


def restore(
    url: Url,
    config: Annotated[Path | None, Option(metavar="FILE", help="Restore onto the node with this configuration file")] = None,
    data: Annotated[Path | None, Option(metavar="DIR", help="Restore into this directory, for `loggos up --data DIR`")] = None,
    nodes: Annotated[int | None, Option(min=1, max=7, help="With --data, the number of nodes [default: 3]")] = None,
    name: Annotated[str, Option("--backup", metavar="NAME", help="The backup to restore [default: the newest]")] = "",
    consensus: Annotated[str | None, consensus_option("that of --config, or the backup's with --data")] = None,
    passphrase_file: PassphraseFileOption = None,
    saved_secrets: SavedSecretsOption = None,
    without_secrets: WithoutSecretsOption = False,
    rehearsal: RehearsalOption = False,
    takes_over: TakeOverOption = False,
    latest: LatestOption = False,
    topic: TopicOption = None,
    path: PathOption = None,
    table: TableOption = None,
    target: AsOption = None,
    republish: RepublishOption = False,
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Start a new cluster from a backup, or bring back one topic, path or table.

    The whole backup is checked while it is written into the empty data directory of one node. The other nodes start empty,
    and copy their share from it. On a fresh machine that others will join, use `loggos init --restore URL` instead.

    With --as, one topic, path or table is copied into the running cluster. It appears only when it is complete. Only
    this form takes --json.

    Example: loggos restore /mnt/backups/loggos --config /etc/loggos.toml
    """
    from loggos.backups.partial_restore.source import BackupReader

    is_whole = any((config, data, nodes, consensus, saved_secrets, without_secrets, rehearsal, takes_over, latest))
    if selection := select(target, is_whole=is_whole, topic=topic, path=path, table=table):
        unwind_on_stop_signals()
        with working() as progress:
            repository = open_repository(url, passphrase_file)
            backup = BackupReader(repository, repository.manifest(name), progress)
            output = restore_selection(backup, selection, cluster, as_json=as_json, republish=republish)
        print(output)
        return
    if as_json:
        raise ConfigError("--json goes with --as: leave it out to restore a whole backup")
    if (config is None) == (data is None) or (config is not None and nodes is not None):
        raise ConfigError(
            "name either a node's configuration with --config, or a directory for `loggos up` with --data. "
            "On a fresh machine, run `loggos init --restore URL`"
        )
    source = RestoreSource(url, name, passphrase_file, saved_secrets, rehearsal, latest, without_secrets, takes_over)
    _restore_whole(source, config, data, nodes or 3, consensus)


def _restore_whole(source: RestoreSource, config: Path | None, data: Path | None, nodes: int, consensus: str | None) -> None:
    """Restore onto the node of `config`, or onto the first of a local cluster in `data`, and print how to start the cluster."""
    from loggos.backups.restore.from_backup import check_target
    from loggos.cli.node_flags import without_none
    from loggos.machines.bootstrap.security import create_secrets
    from loggos.node.config import load
    from loggos.server.services.registry import sections

    with working() as progress:
        work = source.open(progress)
        manifest = work.manifest
        if data is None:
            configs = [load(config, without_none(consensus=consensus), sections=sections())]
        else:
            configs = _local_configs(data, nodes, manifest.is_secured, consensus or manifest.consensus)
        check_target(manifest, configs[0])  # also before the state is loaded, which may take long
        work.load()
        work.write(configs[0], set_up=lambda: create_secrets(configs) if configs[0].security.is_enabled else None)
    source.report(work)
    print(f"Restored backup {manifest.name}, with everything that was acknowledged before {format_time(manifest.wall_ms)}.")
    if configs[0].consensus != manifest.consensus:
        print(f"The consensus engine changes from {manifest.consensus} to {configs[0].consensus}, for all nodes.")
    if data is not None:
        secure = " --secure" if manifest.is_secured else ""
        rehearsal = " --rehearsal" if source.is_rehearsal else ""
        print(f"Start the cluster: loggos up --data {data} --nodes {len(configs)}{secure}{rehearsal}")
        return
    if consensus or configs[0].consensus != manifest.consensus:
        print(f'Every node needs consensus = "{configs[0].consensus}" in its configuration, or that value for --consensus.')
    flag = f" --consensus {consensus}" if consensus else ""
    print(f"Start this node: loggos node --config {config}{flag}")
    if others := ", ".join(str(voter) for voter in configs[0].voter_ids if voter != configs[0].id):
        secrets = f", and a copy of {configs[0].security.secrets}" if configs[0].security.is_enabled else ""
        print(f"Start nodes {others} with empty data directories{secrets}. Do not run a restore on them.")
        if configs[0].security.secrets:
            print("First delete any member-*.json from their secrets directories, or they will wait for their former cluster.")


def _local_configs(data: Path, nodes: int, is_secured: bool, consensus: str) -> list[NodeConfig]:
    """Return the configurations, with placeholder ports, of the nodes that `loggos up` would run in the directory `data`.

    Raises ConfigError if a node there already has data, which a restore must not overwrite.
    """
    from loggos.backups.restore.from_backup import check_empty
    from loggos.cli.local_cluster.cluster_options import UpOptions, node_configs
    from loggos.node.config import Ports
    from loggos.storage import identity

    configs = node_configs(UpOptions(nodes, secure=is_secured, consensus=consensus), data.resolve(), [Ports(0, 0, 0)] * nodes)
    if (data / identity.PATH).exists():
        raise ConfigError(f"{data} holds the data of a node: a restore overwrites nothing, so name an empty directory")
    for directory in data.glob("node*"):
        check_empty(directory)
    return configs


@dataclass(slots=True)
class BackupFindings:
    """A command sets `damage` to what a verification has found, and `is_partial` if only damage would say anything.

    `outcome` is that of the backup that it has stored.
    """

    damage: str = ""
    is_partial: bool = False
    outcome: Outcome | None = None


@contextmanager
def reported(step: Literal["backup", "verify", "prune"], url: str, admin: AdminOptions) -> Iterator[BackupFindings]:
    """Report to the cluster how the block has ended, so that a failure in a cron job becomes a problem.

    The command's own outcome never depends on that. Verifying and pruning need no cluster, so they report only to one that is
    named, or to this machine's node.
    """
    from loggos.machines.systemd.backup_folder import keep_owner

    report = BackupFindings()
    error = "its command was stopped"
    try:
        yield report
        error = report.damage
    except KeyboardInterrupt:
        report.is_partial = True
        raise
    except Exception as failure:
        error = str(failure) if isinstance(failure, LoggosError | CommandError) else type(failure).__name__
        raise
    finally:
        with suppress(LoggosError, CommandError, OSError):  # a backup that cannot reach its cluster becomes overdue
            location = location_of(url)
            if step != "verify":
                keep_owner(Path(location))
            is_named = admin.profile or admin.secrets or admin.cluster.is_named
            has_cluster = step == "backup" or is_named or own_node_directory()
            if has_cluster and (report.damage or not report.is_partial):
                api = admin.client()
                caller = api.send(SECURITY_CALLER(), timeout_s=_REPORT_TIMEOUT_S)  # first, so that no denial is logged
                if caller["principal"].may_back_up:
                    result = CommandResult(location, step, error=error[:REASON_CHARS_MAX], is_damage=bool(report.damage))
                    _send_report(api, report.outcome, result)


def _send_report(api: AdminClient, outcome: Outcome | None, result: CommandResult) -> None:
    if outcome is not None:
        result = msgspec.structs.replace(result, name=outcome.name, warning=outcome.warning[:REASON_CHARS_MAX])
        with suppress(AdminError):  # A node of release 0.24.0 rejects this argument.
            with_list = msgspec.structs.replace(result, left_out=abridged(outcome.left_out))
            api.send(BACKUP_REPORT.request(with_list), timeout_s=_REPORT_TIMEOUT_S)
            return
    api.send(BACKUP_REPORT.request(result), timeout_s=_REPORT_TIMEOUT_S)
