"""Small files, directories and buckets. rclone uses the S3 endpoint of the same cluster."""

from __future__ import annotations

from typing import Final

from bench.commands.sweep.case import Case, Expect, Site, Step, Stock, Subject, command, for_all, item, items, page


def _rclone(line: str) -> Stock:
    return Stock("rclone", "rclone", f"unset AWS_CA_BUNDLE; . ./rclone.env; rclone --config /dev/null {line}")


def _write_files(site: Site, numbers: range, directory: str = "/data/flat") -> None:
    fs = site.cluster.fs
    for_all(lambda name: fs.pipe_file(f"{directory}/{name}", f"{name}\n".encode()), map(item, numbers))


def _add_files(site: Site, numbers: range) -> None:
    site.shell("loggos client-config rclone > rclone.env")
    _write_files(site, numbers)


def _add_directories(site: Site, numbers: range) -> None:
    site.shell("loggos client-config rclone > rclone.env")
    fs = site.cluster.fs
    for_all(lambda number: fs.pipe_file(f"/data/tree/{number % 10}/{item(number)}/part", b"x"), numbers)
    for_all(lambda name: fs.makedirs(f"/{name}"), map(item, numbers))


def _empty_scratch(site: Site, _: int) -> None:
    if site.cluster.fs.exists("/data/scratch"):
        site.cluster.fs.rm("/data/scratch", recursive=True)
    site.cluster.fs.makedirs("/data/scratch/to")


def _files_in(directory: str) -> Step:
    return lambda site, _: site.cluster.fs.find(directory)


def _doomed(site: Site, size: int) -> None:
    _empty_scratch(site, size)
    _write_files(site, range(size), "/data/scratch/from")


def _paths(size: int, directory: str = "/data/flat") -> list[str]:
    return [f"{directory}/{name}" for name in items(size)]


def _removal(title: str, run: Step, stock: Stock | None = None) -> Case:
    return Case(title, run, Expect.NONE, before=_doomed, result=_files_in("/data/scratch"), stock=stock)


SUBJECTS: Final = (
    Subject(
        "files",
        50,
        _add_files,
        (
            command("fs ls /data/flat", stock=_rclone("lsl --use-server-modtime loggos:data/flat")),
            command("fs ls '/data/flat/item*'"),
            command("fs du /data/flat"),
            command("fs count /data/flat", Expect.TOTAL, _rclone("size --json loggos:data/flat | tr , ' '")),
            command("fs fsck /data/flat", Expect.TOTAL),
            command("fs cat '/data/flat/*'", stock=_rclone("cat loggos:data/flat")),
            command("fs checksum '/data/flat/*'", stock=_rclone("md5sum loggos:data/flat")),
            command("fs getfacl -R /data/flat"),
            Case("fs getmerge", "loggos fs getmerge /data/flat merged", before="rm -f merged", result="cat merged"),
            Case(
                "fs chmod -R",
                "loggos fs chmod -R 750 /data/flat",
                before="loggos fs chmod -R 700 /data/flat",
                result="loggos fs ls /data/flat | grep rwxr-x---",
            ),
            Case("fs setrep", "loggos fs setrep 3 /data/flat"),
            Case(
                "fs mv PATTERN",
                "loggos fs mv '/data/scratch/from/*' /data/scratch/to",
                before=_doomed,
                result=_files_in("/data/scratch/to"),
            ),
            _removal("fs rm PATTERN", "loggos fs rm '/data/scratch/from/*'", _rclone("delete loggos:data/scratch/from")),
            _removal("fs rm -r", "loggos fs rm -r /data/scratch/from"),
            Case("fs.cat", lambda site, size: list(site.cluster.fs.cat(_paths(size)).values())),
            Case(
                "fs.pipe",
                lambda site, size: site.cluster.fs.pipe(dict.fromkeys(_paths(size, "/data/scratch/to"), b"x")),
                before=_empty_scratch,
                result=_files_in("/data/scratch/to"),
            ),
            _removal("fs.rm", lambda site, size: site.cluster.fs.rm(_paths(size, "/data/scratch/from"))),
            page("/files?path=/data/flat"),
        ),
    ),
    Subject(
        "directories",
        50,
        _add_directories,
        (
            command("fs ls -R /data/tree", stock=_rclone("lsl --use-server-modtime loggos:data/tree")),
            command("fs find /data/tree -name part", stock=_rclone("lsf -R --fast-list --include part loggos:data/tree")),
            Case("fs.find", lambda site, _: site.cluster.fs.find("/data/tree")),
            Case("fs.glob", lambda site, _: site.cluster.fs.glob("/data/tree/*/*/p*")),
            command("fs ls /", stock=_rclone("lsd loggos:")),
        ),
    ),
)
