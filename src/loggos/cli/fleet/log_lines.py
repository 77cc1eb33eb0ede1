"""Turns the options of `loggos fleet logs` into a search of the nodes' logs, and prints the lines with their times and sources.

The nodes return *entries* in *pages*. An entry is one line of a task's output, or several that belong together, such as a
traceback. A *notice* is an entry that Loggos itself has added, mainly to report lines that it had to drop.

A regular expression is evaluated in this process, so that a slow one cannot occupy a node. The nodes only filter by plain texts,
of which each match must contain one.
"""

from __future__ import annotations

import json
import re
import signal
import sys
import time
from collections.abc import Iterable, Sequence
from functools import lru_cache, partial
from itertools import groupby
from typing import TYPE_CHECKING, Final

from loggos.base.errors import InputError, OperationError
from loggos.base.moments import parse_moment
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import warn
from loggos.cli.fleet.text import warn_if_stale
from loggos.deployment.workloads.log_search import LogSearch, Select, moment
from loggos.deployment.workloads.logs import read_logs
from loggos.deployment.workloads.request_lookup import look_up_request
from loggos.fleet.logs.entries import NEVER_US, NOTICES, TEXT_CHARS_MAX, TEXTS_MAX, Entry, Filter

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

TERMINAL_LINES: Final = 1_000  # the default of --lines on a terminal, without --since
BATCH_ENTRIES: Final = 500  # the most entries in one write to the terminal
PATTERN_S_MAX: Final = 2  # the CPU time allowed for matching one page; a sound pattern needs some milliseconds
_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d|today|yesterday", re.IGNORECASE)
_TIME_OF_DAY: Final = re.compile(r"\s*\d\d?:")  # the beginning of a time without a date, such as 14:03
# Matches a regular expression whose alternatives can be found by splitting it at each "|". It may consist of: any character but a
# backslash or a bracket; the escapes \d \w \s \b, their capitals, and \. ; a class such as [a-z]; and a count such as {2,3}.
_SIMPLE_PATTERN: Final = re.compile(r"(?:[^\\()\[\]{}]|\\[dDwWsSbB.]|\[[\w-]+\]|\{[\d,]+\})*")
# Matches the parts of such an expression that are not required plain text. The branches are: any atom with ?, * or a count after
# it; an escape; a class; a count; and a single metacharacter. Splitting at these leaves the texts that every match contains.
_NOT_LITERAL: Final = re.compile(r"(?:\\.|\[.*?\]|.)(?:[?*]|\{.*?\})|\\.|\[.*?\]|\{.*?\}|[.^$+?*]")


def read_filter(
    since: str, until: str, patterns: Sequence[str], task: int, *, ignores_case: bool, is_regex: bool
) -> tuple[Filter, Select]:
    """Return the filter that the nodes apply, and the function with which this process selects among their lines.

    Raises InputError.
    """
    if (ignores_case or is_regex) and not patterns:
        raise InputError("--ignore-case and --regex apply to --grep: add the text to find")
    # Bytes of the command line that are not UTF-8 become escapes such as \xff, so that they can be sent.
    patterns = [pattern.encode(errors="surrogateescape").decode(errors="backslashreplace") for pattern in patterns]
    if len(patterns) > TEXTS_MAX or any(len(pattern) > TEXT_CHARS_MAX or "\n" in pattern for pattern in patterns):
        raise InputError(f"--grep takes up to {TEXTS_MAX} texts, each of one line and {TEXT_CHARS_MAX:,} characters: use fewer")
    since_us, until_us = read_range(since, until, time.time_ns() // 1_000_000)
    texts = required_texts(patterns) if is_regex else tuple(patterns)
    wanted = Filter(since_us=since_us, until_us=until_us, texts=texts if all(texts) else (), ignores_case=ignores_case, task=task)
    if not is_regex:
        return wanted, list  # As the selecting function, `list` keeps every entry.
    flags = re.MULTILINE | re.IGNORECASE if ignores_case else re.MULTILINE
    try:
        return wanted, partial(_matching, [re.compile(pattern, flags) for pattern in patterns])
    except (re.error, OverflowError, RecursionError) as error:
        raise InputError(f"--grep is not a regular expression: {error}. Leave out --regex to find it as plain text") from None


def read_range(since: str, until: str, now_ms: int) -> tuple[int, int]:
    """Return --since and --until in Unix microseconds, with 0 and about NEVER_US for an open end. Raises InputError.

    If --since is a time of day that has yet to come, it means yesterday. So does --until, if the range then is not empty.
    """
    since_ms = _moment_ms(since, now_ms) if since else 0
    until_ms = _moment_ms(until, now_ms) if until else NEVER_US // 1000
    if since_ms > now_ms and _TIME_OF_DAY.match(since):
        since_ms = parse_moment(f"yesterday {since}", now_ms)
        if _TIME_OF_DAY.match(until):
            earlier_ms = parse_moment(f"yesterday {until}", now_ms)
            if earlier_ms > since_ms:
                until_ms = earlier_ms
    if until_ms <= since_ms:
        raise InputError(f"--until {until} is not after --since {since}: write a range such as --since 14:03 --until 14:04")
    return since_ms * 1000, until_ms * 1000


def _moment_ms(text: str, now_ms: int) -> int:
    """Return the Unix milliseconds for a time on the command line. A day without a time means its midnight."""
    if text == "now":
        return now_ms
    return parse_moment(f"{text} 00:00" if _DAY.fullmatch(text) else text, now_ms)


def required_texts(patterns: Sequence[str]) -> tuple[str, ...]:
    """Return plain texts such that every match of the regular expressions contains one, or () if that is not obvious.

    Each text is the longest literal part of one alternative.
    """
    if not all(map(_SIMPLE_PATTERN.fullmatch, patterns)):
        return ()
    texts = tuple(max(_NOT_LITERAL.split(branch), key=len) for pattern in patterns for branch in pattern.split("|"))
    return texts if all(texts) and len(texts) <= TEXTS_MAX else ()


def _matching(patterns: Sequence[re.Pattern[str]], entries: list[Entry]) -> list[Entry]:
    """Return the notices, and the entries that match a pattern. Raises InputError if the patterns take too long."""

    def give_up(*_: object) -> None:
        raise InputError(f"--grep took over {PATTERN_S_MAX} s for one page of lines: avoid nested repetition, as in (a+)+")

    previous = signal.signal(signal.SIGVTALRM, give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, PATTERN_S_MAX)
    try:
        return [entry for entry in entries if entry.stream == NOTICES or any(pattern.search(entry.text) for pattern in patterns)]
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


@lru_cache(maxsize=4)
def _second(seconds: int, is_utc: bool) -> str:
    """Format a time to the second. Consecutive lines mostly share their second, so the result is cached."""
    if is_utc:
        return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def _stamp(time_us: int, *, is_utc: bool) -> str:
    return f"{_second(time_us // 1_000_000, is_utc)}.{time_us // 1000 % 1000:03}"


class LinePrinter:
    """Prints entries line by line, as text or as JSON.

    With `is_merged` all entries go to standard output. Otherwise only a task's standard output does, and the rest goes to
    standard error. With `sums_losses`, notices of dropped lines are not printed, but added up for `losses`.
    """

    def __init__(self, *, as_json: bool, is_merged: bool, sums_losses: bool) -> None:
        self._format = self._objects if as_json else self._lines
        self._is_merged = is_merged or as_json
        self.sums_losses = sums_losses
        self._notices: list[Entry] = []
        self.count = 0  # of the entries that were printed

    def write(self, entries: Iterable[Entry]) -> None:
        """Print entries, and flush the streams."""
        for stream, group in groupby(entries, lambda entry: entry.stream):
            if stream == NOTICES and self.sums_losses:
                self._notices += group
                continue
            texts = list(map(self._format, group))
            self.count += len(texts)
            target = sys.stdout if self._is_merged or stream == "stdout" else sys.stderr
            if target is not sys.stdout:
                sys.stdout.flush()
            target.write("".join(texts))
        sys.stdout.flush()

    def losses(self) -> list[str]:
        """Return a sentence about the dropped lines since the last call, if there were any."""
        notices = self._notices
        self._notices = []
        if not notices:
            return []
        # Times are shown cut to whole seconds, so the end is moved 1.5 s later, for the period to include the last notice.
        period = f"between {moment(notices[0].time_us)} and {moment(notices[-1].time_us + 1_500_000)}"
        return [f"{sum(notice.dropped for notice in notices):,} lines were dropped {period}, so they were not searched"]

    @staticmethod
    def _lines(entry: Entry) -> str:
        """Format an entry as text. Each of its lines begins with the time, the release's number, the workload and the task."""
        stamp = _stamp(entry.time_us, is_utc=False) if entry.time_us else "(no time)".ljust(23)
        release = f" r{entry.release}" if entry.release else ""
        author = "loggos: " if entry.stream == NOTICES else ""
        task = f" {entry.task}" if entry.task else ""  # An access line has none if no replica got the request.
        prefix = f"{stamp}{release} [{entry.workload.partition('.')[2] or entry.workload}{task}] {author}"
        return prefix + escape_controls(entry.text).replace("\n", f"\n{prefix}") + "\n"

    @staticmethod
    def _objects(entry: Entry) -> str:
        """Format an entry as one JSON object for each line. "text" is the readable form, and "line" is what the task wrote."""
        stamp = f'"{_stamp(entry.time_us, is_utc=True)}Z"' if entry.time_us else "null"
        source = f'"workload": {json.dumps(entry.workload)}, "release": {entry.release or "null"}'
        source += f', "task": {entry.task or "null"}'
        start = f'{{"time": {stamp}, {source}, "node": {entry.node}, "stream": {json.dumps(entry.stream)}'
        lines = zip(entry.text.split("\n"), entry.raw.split("\n"), strict=True)
        return "".join([f'{start}, "text": {json.dumps(text)}, "line": {json.dumps(raw)}}}\n' for text, raw in lines])


def print_search(
    api: FleetClient, name: str, wanted: Filter, select: Select, printer: LinePrinter, lines: int | None, is_following: bool,
    *, of_requests: bool = False,
) -> None:  # fmt: skip
    """Print the last `lines` that a search finds, or all of them for None. Warn on standard error of what is missing.

    `name` is a workload, or an application as "APP.". `wanted` and `select` come from `read_filter`.
    """
    unprinted: list[Entry] = []

    def flush() -> None:
        printer.write(unprinted)
        unprinted.clear()

    search = LogSearch(api, name, wanted, select=select, will_follow=is_following, of_requests=of_requests, before_waiting=flush)
    is_bounded = lines is None and not wanted.since_us and sys.stdout.isatty()
    count = TERMINAL_LINES if is_bounded else lines
    for entry in search.entries() if count is None else search.last(count):
        unprinted.append(entry)
        if len(unprinted) == BATCH_ENTRIES:
            flush()
    flush()
    # An empty result may be due to a wrong task id, or to a workload that the cluster does not know. `is_cut` means that earlier
    # lines were found and left out. An application's name has been checked by the caller.
    may_be_misspelled = not search.is_cut and (wanted.task or not search.facts.is_known) and not name.endswith(".")
    is_filtered = wanted != Filter() or printer.sums_losses
    if not printer.count and may_be_misspelled:
        if not wanted.since_us and not printer.sums_losses:
            read_logs(api, name, task=wanted.task, tail_bytes=1)  # For a wrong name, this raises a helpful error.
        elif not search.facts.is_known:
            warn(f"there is no workload {name}, and no line of a removed one matches: see `loggos fleet ls --all`")
    elif not printer.count and is_filtered and not is_following and count != 0:
        is_plain = wanted.texts and select is list and not wanted.ignores_case
        hint = ": --grep takes plain text, unless you add --regex or --ignore-case" if is_plain else ""
        warn(f"no line matches{hint}")
    if is_bounded and search.is_cut:
        warn(f"these are the last {TERMINAL_LINES:,} lines: see earlier ones with --since or --lines")
    warn_if_stale(search.facts.is_current)
    reported = _report(search, printer, reported=0)
    if is_following:
        for batch in search.follow():
            printer.write(batch)
            reported = _report(search, printer, reported)


def print_request(api: FleetClient, name: str, request_id: str, wanted: Filter, *, as_json: bool) -> None:
    """Print the access line of the request with an id, and then its replica's output. Raises OperationError if there is none.

    `name` is as for `print_search`, or "" for all whose logs the user may read. Only the times of `wanted` are used.
    """
    lookup = look_up_request(api, name, request_id, wanted.since_us, wanted.until_us)
    printer = LinePrinter(as_json=as_json, is_merged=True, sums_losses=False)
    for traced in lookup.requests:
        printer.write([traced.line, *traced.output])
        for note in traced.notes:
            warn(note)
    for note in lookup.notes:
        warn(note)
    if not lookup.requests:
        among = f"of {name.removesuffix('.')}" if name else "whose logs you may read"
        raise OperationError(f"no request {among} has the id {request_id}: check the id. Only the latest requests are kept")


def _report(search: LogSearch, printer: LinePrinter, reported: int) -> int:
    """Warn of dropped lines, and of the search's notes after the first `reported`. Return the number of its notes."""
    for note in (*search.notes[reported:], *printer.losses()):
        warn(note)
    return len(search.notes)
