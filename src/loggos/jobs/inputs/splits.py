"""Computes a job's input splits. Large files are divided, and small files are combined.

The splits depend only on the input and the settings, which makes the output reproducible. As in Hadoop, names that begin with _
or . are skipped unless the input names them explicitly.
"""

from __future__ import annotations

import posixpath
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from glob import has_magic
from itertools import accumulate, groupby, pairwise
from operator import attrgetter
from typing import Any, NamedTuple

from msgspec.structs import asdict, replace

from loggos.base.errors import InputError
from loggos.base.fs_glob import ANY_DEPTH, glob_entries
from loggos.base.tabular.datasets import are_integers, is_data, partition_values
from loggos.base.tabular.encoding import encoding_of
from loggos.base.tabular.headers import PartLayout, detected_layouts, recorded_layouts
from loggos.base.tabular.streams import compression_of
from loggos.jobs.directories import FsDirectory, has_protocol, resolve_url
from loggos.jobs.inputs import formats, text, topics
from loggos.jobs.limits import FILE_COST_BYTES, HEAD_BYTES, MAPS_MAX, RECORD_BYTES_MAX
from loggos.jobs.records import FetchedRange, InputRange, JobError, JobSpec, PartitionColumn, Split

_WARNINGS_MAX = 10  # that a job's log shows about its input


class _File(NamedTuple):
    url: str
    info: dict[str, Any]


def _version(info: dict[str, Any]) -> str:
    return "/".join([str(info[name]) for name in ("size", "mtime", "modificationTime", "ETag", "generation") if name in info])


def read_ahead(split: Split) -> Iterator[InputRange]:
    """Yield the ranges of a split. Small files of Loggos are read in batches, and come with their content."""
    for url, group in groupby(split, attrgetter("url")):
        ranges = list(group)
        if len(ranges) == 1 or not url.startswith("loggos://"):
            yield from ranges
            continue
        found = resolve_url(url)[0]._small_files([each.path for each in ranges])
        for each, (info, content) in zip(ranges, found, strict=True):
            if content is not None and _version(info) == each.version:
                yield FetchedRange(**asdict(each), content=content)
            else:
                yield each


def check_unchanged(input_range: InputRange) -> None:
    """Raise InputError if an input file's size or modification time has changed since the job's splits were computed."""
    if isinstance(input_range, FetchedRange):
        return
    if input_range.version and _version(resolve_url(input_range.url)[0].info(input_range.path)) != input_range.version:
        raise InputError(f"{input_range.path} has changed since the job began: run it again, with --snapshot on loggos://")


def _fixed_part(fs: Any, path: str) -> str:
    """Return the longest prefix of the path that is not a glob pattern."""
    while has_magic(path) and not fs.exists(path):
        path = posixpath.dirname(path)
    return path


def _ancestors(path: str) -> list[str]:
    return [path] if path == "/" else [path, *_ancestors(posixpath.dirname(path))]


def _pin_snapshot(fs: Any, path: str, job: str) -> str:
    """Snapshot a job's input `path` so that it cannot change while the job runs, and return the path inside that snapshot.

    As in HDFS, the snapshot is of the nearest snapshottable directory above the input. If there is none, the input's own
    directory is made snapshottable. The snapshot is named `job`.
    """
    if not has_protocol(fs, "loggos"):
        raise JobError(
            f"{path} is not on loggos://, and has no snapshots: omit --snapshot, and do not change the input while the job runs"
        )
    fixed = _fixed_part(fs, path)
    own = fixed if fs.info(fixed)["type"] == "directory" else posixpath.dirname(fixed)
    top = next((directory for directory in _ancestors(own) if fs.exists(posixpath.join(directory, ".snapshot"))), None)
    if top is None:
        top = own
        fs.allow_snapshots(top)
    snapshot = posixpath.join(top, ".snapshot", job)
    if not fs.exists(snapshot):
        fs.create_snapshot(top, job)
    return snapshot + path.removeprefix(top.rstrip("/")).rstrip("/")


def unpin(spec: JobSpec) -> None:
    """Delete the file system snapshots that were taken to keep a job's input unchanged (--snapshot)."""
    for fs, path in [resolve_url(url) for url in spec.inputs if spec.settings.snapshot and url.startswith("loggos://")]:
        for directory in _ancestors(path):
            with suppress(NotADirectoryError):
                if fs.exists(posixpath.join(directory, ".snapshot", spec.id)):
                    fs.delete_snapshot(directory, spec.id)


def _files(spec: JobSpec, url: str, format: str, warn: Callable[[str], None]) -> Iterator[_File]:
    fs, path = resolve_url(url)
    try:
        path = _pin_snapshot(fs, path, spec.id) if spec.settings.snapshot else path
        fixed = _fixed_part(fs, path)
        top = fs.info(fixed)
    except FileNotFoundError:
        found = {}
    else:
        pattern = [*filter(None, path.removeprefix(fixed).split("/")), ANY_DEPTH]
        accept = partial(is_data, pattern=pattern, has_partitions=formats.has_columns(format))
        found = {info["name"]: info for info in glob_entries(fs, top, pattern, accept, warn=warn)}
    if not found:
        raise JobError(f"there is nothing at {url}: correct the input's path or pattern")
    for name, info in sorted(found.items()):
        if info["type"] == "file" and info["size"] is not None:
            yield _File(url, info)
        elif info["type"] != "directory":
            raise JobError(f"{name} is a pipe, a device, or of unknown size: name files, which can be read again")


def _copy_if_in_memory(file: _File, work: FsDirectory, number: int) -> _File:
    """Copy a memory:// input file into the job's working directory `work`, where workers can read it, and return the copy.

    Any other file is returned unchanged. `number` keeps the copies of different inputs apart.
    """
    fs = resolve_url(file.url)[0]
    if not has_protocol(fs, "memory"):
        return file
    name = f"input/{number}{file.info['name']}"
    work.make(posixpath.dirname(name))
    work.copy_in(name, fs, file.info["name"])
    return _File(work.url, {**work.fs.info(work.path_of(name)), "name": work.path_of(name)})


@lru_cache(1024)
def _host_aliases(host: str) -> tuple[str, ...]:
    """Return a host's name and addresses, because a file system and an engine may identify the same host differently."""
    try:
        return tuple(dict.fromkeys([host, *[str(found[4][0]) for found in socket.getaddrinfo(host, None)]]))
    except (OSError, UnicodeError):
        return (host,)


def _ranges(file: _File, format: str, encoding: str, range_bytes: int) -> Iterator[InputRange]:
    """Divide an input file into ranges of `range_bytes` bytes, or yield a single range if the file is not splittable.

    CSV is not splittable, because a quoted field may contain a line break.
    """
    fs = resolve_url(file.url)[0]
    path = file.info["name"]
    size = file.info["size"]
    if size > range_bytes and format != "parquet":
        head = fs.cat_file(path, start=0, end=min(HEAD_BYTES, size))
        is_recoded = format in formats.LINES and not text.is_splittable(head, encoding)
        if formats.csv_options(format) or compression_of(head) or is_recoded:
            range_bytes = size
    blocks = fs.block_locations(path) if size > FILE_COST_BYTES and hasattr(fs, "block_locations") else []
    for start in range(0, size, range_bytes):
        hosts = next((block.hosts for block in blocks if start < block.offset + block.length), ())
        aliases = tuple([each for host in hosts for each in _host_aliases(host)])
        yield InputRange(file.url, path, start, min(start + range_bytes, size), size, _version(file.info), aliases)


def group_into_splits(ranges: Iterable[InputRange], split_bytes: int) -> list[Split]:
    """Combine consecutive file ranges into input splits of up to `split_bytes`, like Hadoop's CombineFileInputFormat.

    Each range counts as at least FILE_COST_BYTES, which stands for the cost of opening a file.
    """
    splits = list[list[InputRange]]()
    remaining = 0
    for each in ranges:
        if (cost := max(each.end - each.start, FILE_COST_BYTES)) > remaining:
            splits.append([])
            remaining = split_bytes
        splits[-1].append(each)
        remaining -= cost
    return list(map(tuple, splits))


def _partitions(spec: JobSpec, files: list[_File]) -> list[tuple[PartitionColumn, ...]]:
    """Return the Hive partition columns of each of a job's input `files`, parsed from directory names such as year=2025.

    As in pyarrow and Spark, only directories below the job's input path count, or below the common parent of several inputs.
    """
    urls = [url for url in spec.inputs if not topics.is_topic(url)]
    root = posixpath.commonprefix([_fixed_part(*resolve_url(url)).rstrip("/").split("/") for url in urls])
    paths = [file.info["name"].replace(f"/.snapshot/{spec.id}", "").split("/") for file in files]
    return partition_columns(["/".join(path[len(root) :]) for path in paths])


def _formats_of_parts(files: list[_File], format: str, encoding: str) -> dict[str, str]:
    """Return, by path, the format in which to read each part of another job's output, if the job reads CSV or TSV."""
    options = formats.csv_options(format)
    if options is None:
        return {}
    by_path = {file.info["name"]: file for file in files}

    def lines_of(path: str) -> Iterator[str]:
        size = by_path[path].info["size"]
        return text.exact_lines(InputRange(by_path[path].url, path, 0, size, size), encoding)

    layouts: dict[str, PartLayout] = {}
    for url, own in groupby(files, attrgetter("url")):
        layouts |= recorded_layouts([file.info["name"] for file in own], resolve_url(url)[0].open)
    try:
        if options.header is None:
            layouts |= detected_layouts([path for path in by_path if path not in layouts], lines_of)
    except InputError as error:
        raise JobError(str(error)) from None
    return {path: formats.csv_format(options.for_part(layout)) for path, layout in layouts.items()}


def _by_lines(files: list[_File], count: int) -> tuple[Split, ...]:
    """Return input splits of `count` lines each, as Hadoop's NLineInputFormat does. Beyond MAPS_MAX splits, they are combined."""
    ranges: list[InputRange] = []
    for file in files:
        path = file.info["name"]
        size = file.info["size"]
        if size > RECORD_BYTES_MAX:
            raise JobError(f"{path} has more than {RECORD_BYTES_MAX >> 20} MiB: NLineInputFormat is for short lists")
        content = resolve_url(file.url)[0].cat_file(path)
        if compression_of(content) or encoding_of(content)[0] != "utf-8":
            raise JobError(f"{path} is compressed or not UTF-8, and NLineInputFormat cannot cut it: save it as plain text")
        starts = list(accumulate(map(len, content.splitlines(keepends=True)), initial=0))[:-1:count]
        ranges += [InputRange(file.url, path, start, end, size, _version(file.info)) for start, end in pairwise([*starts, size])]
    per_task = len(ranges) // MAPS_MAX + 1
    return tuple(tuple(ranges[at : at + per_task]) for at in range(0, len(ranges), per_task))


def _with_warnings(splits: Sequence[Split], warnings: list[str]) -> tuple[Split, ...]:
    """Return the splits with the first warnings in their first range, so that one task logs them."""
    if not splits or not warnings:
        return tuple(splits)
    text = "\n".join(warnings[:_WARNINGS_MAX])
    if len(warnings) > _WARNINGS_MAX:
        text += f"\nand {len(warnings) - _WARNINGS_MAX:,} more warnings about the input"
    (first, *rest), *others = splits
    return ((replace(first, warning=text), *rest), *others)


def compute_splits(spec: JobSpec, format: str, work: FsDirectory, lines_per_split: int = 0) -> tuple[Split, ...]:
    """Return the splits of a job's input, one per map task. `work` is the job's working directory.

    Raises JobError if an input is missing or does not suit the format.
    """
    settings = spec.settings
    formats.check(format, settings.encoding)
    if format not in formats.LINES and any(map(topics.is_topic, spec.inputs)):
        raise JobError(f"a topic's records cannot be read as {format}: give text, bytes or jsonl")
    urls = [url for url in spec.inputs if not topics.is_topic(url)]
    warnings: list[str] = []
    found = [(number, file) for number, url in enumerate(urls) for file in _files(spec, url, format, warnings.append)]
    files = [_copy_if_in_memory(file, work, number) for number, file in found]
    if lines_per_split:
        if len(urls) < len(spec.inputs):
            raise JobError("NLineInputFormat reads files, not topics: leave it out")
        return _with_warnings(_by_lines(files, lines_per_split), warnings)
    partitions = _partitions(spec, [file for _, file in found]) if formats.has_columns(format) else [()] * len(files)
    csv_formats = _formats_of_parts([file for _, file in found], format, settings.encoding)
    range_bytes = max(settings.split_bytes, sum([file.info["size"] for file in files]) // MAPS_MAX)
    ranges = (
        replace(each, partition=partition, csv_format=csv_formats.get(original.info["name"], ""))
        for file, (_, original), partition in zip(files, found, partitions, strict=True)
        for each in _ranges(file, format, settings.encoding, range_bytes)
    )
    splits = _with_warnings(group_into_splits(ranges, range_bytes), warnings)
    return (*splits, *[(each,) for url in filter(topics.is_topic, spec.inputs) for each in topics.ranges(url, range_bytes)])


def partition_columns(paths: Sequence[str]) -> list[tuple[PartitionColumn, ...]]:
    """Return the Hive partition columns of each file, from its path below the table's directory, such as year=2025/a.parquet.

    All files get the same columns with the same types. A column is an integer if all its values are, and text otherwise.
    """
    found = list(map(partition_values, paths))
    names = dict.fromkeys(name for values in found for name in values)
    is_integer = {name: are_integers(values.get(name) for values in found) for name in names}
    return [tuple(_partition_column(name, values.get(name), is_integer[name]) for name in names) for values in found]


def _partition_column(name: str, value: str | None, is_integer: bool) -> PartitionColumn:
    return PartitionColumn(name, int(value) if is_integer and value is not None else value, is_integer)
