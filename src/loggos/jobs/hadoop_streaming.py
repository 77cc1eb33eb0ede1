"""Parses Hadoop Streaming's command line into a job. An unsupported option that would change the result is rejected by name."""

from __future__ import annotations

import posixpath
import shlex
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from loggos.base.users import hadoop_user
from loggos.jobs.model import Job
from loggos.jobs.records import JobError
from loggos.jobs.steps.key_fields import field_key_function
from loggos.jobs.steps.streaming_step import COMPRESS, CommandStep
from loggos.security.profile import find_profile

USAGE: Final = (
    "-input PATH -output DIR -mapper COMMAND [-combiner COMMAND] [-reducer COMMAND] [-numReduceTasks N] "
    "[-files A,B#NAME] [-archives A#NAME] [-cmdenv NAME=VALUE] [-D NAME=VALUE] [-partitioner CLASS]"
)
_ALIASES: Final = {"file": "files", "cacheFile": "files", "cacheArchive": "archives", "jobconf": "D"}
_OPTIONS: Final = ("input", "output", "mapper", "combiner", "reducer", "numReduceTasks", "files", "archives", "cmdenv", "D")
_COMPARATOR: Final = "mapreduce.job.output.key.comparator.class"
_LINES_PER_MAP: Final = "mapreduce.input.lineinputformat.linespermap"
_CLASSES: Final = {
    "partitioner": ("HashPartitioner", "KeyFieldBasedPartitioner"), "inputformat": ("TextInputFormat", "NLineInputFormat"),
    "outputformat": ("TextOutputFormat",), _COMPARATOR: ("KeyFieldBasedComparator",), f"{COMPRESS}.codec": ("GzipCodec",),
}  # fmt: skip
_RENAMED: Final = {
    "mapred.reduce.tasks": "mapreduce.job.reduces", "mapred.job.name": "mapreduce.job.name",
    "mapred.task.timeout": "mapreduce.task.timeout", "mapred.output.key.comparator.class": _COMPARATOR,
    "mapred.text.key.comparator.options": "mapreduce.partition.keycomparator.options",
    "mapred.text.key.partitioner.options": "mapreduce.partition.keypartitioner.options",
    "mapred.line.input.format.linespermap": _LINES_PER_MAP,
    "map.output.key.field.separator": "mapreduce.map.output.key.field.separator",
    "mapred.output.compress": COMPRESS, "mapred.output.compression.codec": f"{COMPRESS}.codec",
}  # fmt: skip
_ONLY_TABS: Final = ("textoutputformat.separator", "input.field.separator")


class StreamingJob(NamedTuple):
    """A parsed Hadoop Streaming command line: the job, and the inputs, output directory and settings to run it with."""

    job: Job
    inputs: list[str]
    output: str
    settings: dict[str, Any]


def to_cluster_url(path: str) -> str:
    """Convert a Hadoop path to a URL.

    A path without a scheme, or with hdfs:// and no host, is on the cluster. A relative path is in the user's home directory.
    """
    if path.startswith("file:"):
        return "/" + path.removeprefix("file:").lstrip("/")
    path = path.removeprefix("hdfs://") if path.startswith("hdfs:///") else path
    profile = find_profile()
    home = f"/user/{profile.user if profile is not None else hadoop_user()}"
    return path if "://" in path else f"loggos://{posixpath.normpath(posixpath.join(home, path))}"


def _options(words: Sequence[str]) -> dict[str, list[str]]:
    given = defaultdict[str, list[str]](list)
    name = ""
    for word in words:
        if word.startswith("-D") and len(word) > 2:
            given["D"].append(word[2:])
        elif word.startswith("-"):
            name = _ALIASES.get(word.lstrip("-"), word.lstrip("-"))
            if name not in (*_OPTIONS, *_CLASSES, "verbose"):
                raise JobError(f"{word} is not supported; streaming takes {USAGE}")
        elif not name or (given[name] and name in ("output", "mapper", "combiner", "reducer")):
            raise JobError(f"{word!r} belongs to no option: put a command with its arguments into quotation marks")
        else:
            given[name].append(word)
    if not given["input"] or not given["output"]:
        raise JobError(f"streaming needs {USAGE}")
    return given


def _command(given: list[str]) -> str:
    text = given[0].strip() if given else ""
    if text.endswith((".IdentityMapper", ".IdentityReducer")):
        return ""
    if text == "aggregate" or text.startswith("org.apache."):
        raise JobError(f"{text} is a Java class, and Loggos runs no Java: give a command")
    try:
        shlex.split(text)
    except ValueError as error:
        raise JobError(f"`{text}` cannot be split into words: {error}") from None
    return text


def _number(conf: dict[str, str], name: str, default: int) -> int:
    if not conf.get(name, "0").isdecimal():
        raise JobError(f"{name} is {conf[name]!r}: give a whole number")
    return int(conf.get(name, default))


def _conf(given: dict[str, list[str]]) -> dict[str, str]:
    conf = {name.strip(): value for name, _, value in (each.partition("=") for each in given["D"])}
    conf |= {_RENAMED[name]: value for name, value in conf.items() if name in _RENAMED}
    conf |= {name: given[name][-1] for name in _CLASSES if given[name]}
    for name, value in conf.items():
        if name in _CLASSES and not value.endswith(_CLASSES[name]):
            raise JobError(f"{value} is not supported as {name}: there is {' and '.join(_CLASSES[name])}")
        if name.endswith(_ONLY_TABS) and value != "\t":
            raise JobError(f"{name} is not supported: key and value are always separated by a tab")
        if name.endswith("key.fields"):
            _number(conf, name, 1)
    if count := ["0"] if given["reducer"] == ["NONE"] else given["numReduceTasks"]:
        conf["mapreduce.job.reduces"] = count[-1]
    return conf


def _side_files(lists: list[str]) -> dict[str, str]:
    """Parse the values of Hadoop's -files or -archives (URL#NAME,…) into a dict from name to URL.

    A path without a scheme is local.
    """
    named = [each.partition("#") for text in lists for each in text.split(",")]
    return {name or posixpath.basename(url): to_cluster_url(url) if ":" in url else url for url, _, name in named}


def parse_streaming_args(words: Sequence[str]) -> StreamingJob:
    """Parse the arguments of a Hadoop Streaming command. Raises JobError if they are invalid or unsupported."""
    given = _options(words)
    conf = _conf(given)
    archives = _side_files(given["archives"])
    fields = conf.get("num.key.fields.for.partition")
    partitioning = conf.get("mapreduce.partition.keypartitioner.options", f"-k1,{fields}" if fields else "")
    step = CommandStep(
        conf.get("mapreduce.job.name", "streaming"),
        _command(given["mapper"]),
        _command(given["combiner"]),
        _command(given["reducer"]),
        _number(conf, "mapreduce.job.reduces", 1),
        conf,
        {name: value for name, _, value in (each.partition("=") for each in given["cmdenv"])},
        tuple(archives),
        partitioning if "KeyFieldBased" in conf.get("partitioner", "") else "",
        conf.get("mapreduce.partition.keycomparator.options", "") if _COMPARATOR in conf else "",
        max(_number(conf, _LINES_PER_MAP, 1), 1) if conf.get("inputformat", "").endswith("NLineInputFormat") else 0,
    )
    field_key_function(f"{step.partitioning} {step.comparing}", b"\t")
    settings = {
        "reducers": step.reducers,
        "side_files": _side_files(given["files"]) | archives,
        "attempts": _number(conf, "mapreduce.map.maxattempts", 4),
        "timeout_s": _number(conf, "mapreduce.task.timeout", 600_000) / 1000,
        "split_bytes": _number(conf, "mapreduce.input.fileinputformat.split.maxsize", 64 << 20),
        "speculate": all(conf.get(f"mapreduce.{side}.speculative", "").lower() != "false" for side in ("map", "reduce")),
    }
    inputs = [path for text in given["input"] for path in ([text] if text.count("://") == 1 else text.split(","))]
    return StreamingJob(Job.of(step, tuple(words)), inputs, given["output"][0], settings)
