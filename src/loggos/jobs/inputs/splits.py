"""From the URLs that a job was given to its splits: large files are cut, small ones share one. They depend on the input and the
settings alone, and so does the output. Names that begin with _ or . are left out, as in Hadoop, unless they are named."""

from __future__ import annotations

import posixpath
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from glob import has_magic
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.base.listings import ANY_DEPTH, matching
from loggos.jobs.inputs import formats, text, topics
from loggos.jobs.inputs.partitions import partition_columns
from loggos.jobs.limits import FILE_COST_BYTES, HEAD_BYTES, MAPS_MAX, RECORD_BYTES_MAX
from loggos.jobs.places import Folder, resolved, speaks
from loggos.jobs.records import JobError, PartitionColumn, Range, Spec, Split


class _File(NamedTuple):
    url: str
    info: dict[str, Any]


def _version(info: dict[str, Any]) -> str:
    return "/".join([str(info[name]) for name in ("size", "mtime", "modificationTime", "ETag", "generation") if name in info])


def refuse_changed(where: Range) -> None:
    if where.version and _version(resolved(where.url)[0].info(where.path)) != where.version:
        raise InputError(f"{where.path} has changed since the job began: run it anew, with --snapshot on loggos://")


def _fixed_part(fs: Any, path: str) -> str:
    """Up to its first name that is a pattern."""
    while has_magic(path) and not fs.exists(path):
        path = posixpath.dirname(path)
    return path


def _above(path: str) -> list[str]:
    return [path] if path == "/" else [path, *_above(posixpath.dirname(path))]


def _pinned(fs: Any, path: str, job: str) -> str:
    """The same in a snapshot of the nearest folder that allows them; failing that, its own folder is made one."""
    if not speaks(fs, "loggos"):
        raise JobError(f"{path} is not on loggos://, and has no snapshots: leave --snapshot out; a change fails the job")
    own = fixed if fs.info(fixed := _fixed_part(fs, path))["type"] == "directory" else posixpath.dirname(fixed)
    top = next((folder for folder in _above(own) if fs.exists(posixpath.join(folder, ".snapshot"))), None)
    if top is None:
        fs.allow_snapshots(top := own)
    if not fs.exists(snapshot := posixpath.join(top, ".snapshot", job)):
        fs.create_snapshot(top, job)
    return snapshot + path.removeprefix(top.rstrip("/")).rstrip("/")


def unpin(spec: Spec) -> None:
    for fs, path in [resolved(url) for url in spec.inputs if spec.settings.snapshot and url.startswith("loggos://")]:
        for folder in _above(path):
            with suppress(NotADirectoryError):
                if fs.exists(posixpath.join(folder, ".snapshot", spec.id)):
                    fs.delete_snapshot(folder, spec.id)


def _is_data(name: str, format: str) -> bool:
    """As in Spark, a Parquet partition is data also if its column's name begins with "_"."""
    is_partition = format == "parquet" and "=" in name
    return not name.startswith("." if is_partition else ("_", "."))


def _files(spec: Spec, url: str, format: str) -> Iterator[_File]:
    fs, path = resolved(url)
    try:
        path = _pinned(fs, path, spec.id) if spec.settings.snapshot else path
        top = fs.info(fixed := _fixed_part(fs, path))
    except FileNotFoundError:
        found = {}
    else:
        pattern = [*filter(None, path.removeprefix(fixed).split("/")), ANY_DEPTH]
        found = {info["name"]: info for info in matching(fs, top, pattern, lambda name: _is_data(name, format))}
    if not found:
        raise JobError(f"there is nothing at {url}: correct the input's path or pattern")
    for name, info in sorted(found.items()):
        if info["type"] == "file" and info["size"] is not None:
            yield _File(url, info)
        elif info["type"] != "directory":
            raise JobError(f"{name} is a pipe, a device, or of unknown size: name files, which can be read again")


def _within_reach(file: _File, work: Folder, number: int) -> _File:
    """What is in this process's memory, workers read from a copy."""
    fs = resolved(file.url)[0]
    if not speaks(fs, "memory"):
        return file
    name = f"input/{number}{file.info['name']}"
    work.make(posixpath.dirname(name))
    work.copy_in(name, fs, file.info["name"])
    return _File(work.url, {**work.fs.info(work.at(name)), "name": work.at(name)})


@lru_cache(1024)
def _spellings(host: str) -> tuple[str, ...]:
    """A file system may name a machine that an engine knows by its address."""
    try:
        return tuple(dict.fromkeys([host, *[str(found[4][0]) for found in socket.getaddrinfo(host, None)]]))
    except (OSError, UnicodeError):
        return (host,)


def _ranges(file: _File, format: str, encoding: str, step: int) -> Iterator[Range]:
    """A line end may stand inside a field, so CSV is not cut."""
    fs, path, size = resolved(file.url)[0], file.info["name"], file.info["size"]
    if size > step and format != "parquet":
        head = fs.cat_file(path, start=0, end=min(HEAD_BYTES, size))
        is_recoded = format in formats.LINES and not text.form_of(head, encoding).can_be_cut
        if formats.csv_options(format) or text.packing_of(head) or is_recoded:
            step = size
    blocks = fs.block_locations(path) if size > FILE_COST_BYTES and hasattr(fs, "block_locations") else []
    for start in range(0, size, step):
        hosts = next((block.hosts for block in blocks if start < block.offset + block.length), ())
        spelled = tuple([each for host in hosts for each in _spellings(host)])
        yield Range(file.url, path, start, min(start + step, size), size, _version(file.info), spelled)


def grouped(ranges: Iterable[Range], split_bytes: int) -> list[Split]:
    splits, room = list[list[Range]](), 0
    for each in ranges:
        if (cost := max(each.end - each.start, FILE_COST_BYTES)) > room:
            splits.append([])
            room = split_bytes
        splits[-1].append(each)
        room -= cost
    return list(map(tuple, splits))


def _partitions(spec: Spec, files: list[_File]) -> list[tuple[PartitionColumn, ...]]:
    """As in pyarrow and Spark, only the folders below the input count. Several inputs count from their common folder."""
    root = posixpath.commonprefix([_fixed_part(*resolved(url)).rstrip("/").split("/") for url in spec.inputs])
    paths = [file.info["name"].replace(f"/.snapshot/{spec.id}", "").split("/") for file in files]
    return partition_columns(["/".join(path[len(root) :]) for path in paths])


def _by_lines(files: list[_File], count: int) -> tuple[Split, ...]:
    """One range for each `count` lines, and one task for each range, as with Hadoop's NLineInputFormat."""
    ranges: list[Range] = []
    for file in files:
        path, size = file.info["name"], file.info["size"]
        if size > RECORD_BYTES_MAX:
            raise JobError(f"{path} has more than {RECORD_BYTES_MAX >> 20} MiB: NLineInputFormat is for short lists")
        content = resolved(file.url)[0].cat_file(path)
        if text.packing_of(content) or text.form_of(content[:HEAD_BYTES], "").encoding:
            raise JobError(f"{path} is compressed or not UTF-8, and NLineInputFormat cannot cut it: save it as plain text")
        starts = list(accumulate(map(len, content.splitlines(keepends=True)), initial=0))[:-1:count]
        ranges += [Range(file.url, path, start, end, size, _version(file.info)) for start, end in pairwise([*starts, size])]
    per_task = len(ranges) // MAPS_MAX + 1
    return tuple(tuple(ranges[at : at + per_task]) for at in range(0, len(ranges), per_task))


def of(spec: Spec, format: str, work: Folder, lines_per_split: int = 0) -> tuple[Split, ...]:
    settings = spec.settings
    formats.check(format, settings.encoding)
    if format not in formats.LINES and any(map(topics.is_topic, spec.inputs)):
        raise JobError(f"a topic's records cannot be read as {format}: give text, bytes or jsonl")
    urls = [url for url in spec.inputs if not topics.is_topic(url)]
    found = [(number, file) for number, url in enumerate(urls) for file in _files(spec, url, format)]
    files = [_within_reach(file, work, number) for number, file in found]
    if lines_per_split:
        if len(urls) < len(spec.inputs):
            raise JobError("NLineInputFormat reads files, not topics: leave it out")
        return _by_lines(files, lines_per_split)
    partitions = _partitions(spec, [file for _, file in found]) if format == "parquet" else [()] * len(files)
    step = max(settings.split_bytes, sum([file.info["size"] for file in files]) // MAPS_MAX)
    ranges = (
        replace(each, partition=partition)
        for file, partition in zip(files, partitions, strict=True)
        for each in _ranges(file, format, settings.encoding, step)
    )
    splits = grouped(ranges, step)
    return (*splits, *[(each,) for url in filter(topics.is_topic, spec.inputs) for each in topics.ranges(url, step)])
