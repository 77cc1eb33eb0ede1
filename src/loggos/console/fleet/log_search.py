"""The web console's search of logs. It shows what `loggos fleet logs` prints.

An *entry* is one log line, and a *note* is a remark to the user about the search. Times are microseconds since 1970.

A request gets one of three results: the last lines, a page from a start time on, or with a cursor the lines written since. The
last is the *feed*, which the browser polls in order to follow the logs as `-f` does.
"""

from __future__ import annotations

import base64
import shlex
import time
from datetime import datetime
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from loggos.base.errors import InputError
from loggos.console.formatting import printable
from loggos.console.request import DEADLINE_S, NO_QUORUM, Request, parse_time
from loggos.console.searching import PRINTED_ESCAPE
from loggos.deployment.workloads.log_search import LogSearch
from loggos.fleet.logs.entries import NEVER_US, NOTICES, TEXT_CHARS_MAX, Entry, Filter
from loggos.fleet.logs.messages import Cursor

LAST_LINES: Final = 500  # A search without a start time shows this many lines, which fill a few screens.
ENTRIES_MAX: Final = 1_500  # the most entries in one response. The browser keeps only a few more.
SKIP_MAX: Final = 1 << 30  # This caps the URL's parameter `skip`, which a user can set to anything.
BAD_CURSOR: Final = "this is not a position in a log: open the logs from the page of the application or workload"


class Feed(msgspec.Struct, frozen=True, array_like=True):
    """The position from which the next poll continues. It is encoded in the feed's URL, so following survives a server restart.
    """

    cursor: Cursor
    notes: list[str]  # the previous poll's notes, which are not shown again


class Found(NamedTuple):
    """What a page or a poll shows.

    `feed` is the URL of the next poll, and `later` the URL of the next page. Either is "" if there is none. `command` makes the
    same search in a terminal.
    """

    entries: list[Entry]
    notes: list[str]
    feed: str
    later: str
    command: str


def search_logs(request: Request, name: str, *, of_requests: bool = False) -> Found:
    """Return the result for a request's parameters. `name` is a workload's name, or an application's name followed by a dot.

    With `of_requests`, the entries are its lines of the proxies' access log.
    """
    wanted = _filter(request)
    before = _decode(request.text("cursor", ""))  # where the previous poll has ended, or None if this is no poll
    stream = request.text("stream", "both")
    text = request.text("search", "")
    deadline_s = time.monotonic() + DEADLINE_S

    def select(entries: list[Entry]) -> list[Entry]:
        """Keep the entries that the user has asked for, and Loggos's own notices. Raises InputError after the deadline."""
        if time.monotonic() > deadline_s:
            raise InputError("the search takes too long for a page: give a shorter range of time, or use `loggos fleet logs`")
        of_stream = [each for each in entries if stream in ("both", each.stream) or each.stream == NOTICES]
        return [each for each in of_stream if not text or each.stream == NOTICES or shows(each.text, text)]

    follows = wanted.until_us == NEVER_US  # Without an end time, further lines may appear.
    later = ""
    # The search bypasses the console's cache. No two searches are alike, so they would only crowd other results out.
    with request.clients.fleet() as fleet:
        search = LogSearch(fleet, name, wanted, select=select, will_follow=follows, of_requests=of_requests)
        if before is not None:
            entries = search.poll(before.cursor)
            if len(entries) > ENTRIES_MAX:
                search.notes.append(f"{len(entries) - ENTRIES_MAX:,} lines are not shown, to keep up")
            entries = entries[-ENTRIES_MAX:]
        elif wanted.since_us:
            entries, later = _page(request, search)
        else:
            entries = search.last(LAST_LINES)
            if search.is_cut:
                search.notes.append("earlier lines are not shown: give a start time to see them")
    if not search.facts.is_current:  # The node that answered has no quorum, so its list of tasks may be outdated.
        request.mark_stale("State", NO_QUORUM)
    following = msgspec.msgpack.encode(Feed(search.cursor, search.notes if before else []))
    feed = request.link(cursor=base64.urlsafe_b64encode(following).decode())
    # A poll always leads to another. A page starts polling only if it is the last page, and the tasks can still write lines.
    is_followed = before is not None or (follows and not later and not search.facts.is_finished)
    notes = [note for note in search.notes if before is None or note not in before.notes]
    return Found(entries, notes, feed if is_followed else "", later, _command(request, name, wanted, of_requests))


def shows(line: str, text: str) -> bool:
    """Return whether a line, as a page shows it, has a text in any case."""
    return text.casefold() in printable(line).casefold()


def _page(request: Request, search: LogSearch) -> tuple[list[Entry], str]:
    """Return a page's entries, and the URL of the next page or "".

    A page begins at the time `from_us`. Several entries can have that time, so `skip` says how many of them were already shown.
    """
    from_us = request.number("from_us", 0)
    skip = min(request.number("skip", 0), SKIP_MAX)
    remaining = (entry for entry in search.entries() if entry.time_us >= from_us)
    entries = list(islice(remaining, skip, skip + ENTRIES_MAX + 1))
    if len(entries) <= ENTRIES_MAX:
        return entries, ""
    next_us = entries.pop().time_us
    shown = sum(entry.time_us == next_us for entry in entries)  # with the same time as the next page's first entry
    if next_us == from_us:  # Earlier pages have shown entries of that time too.
        shown += skip
    since = _time(request, "since")  # "10 min ago" would overtake the pages
    return entries, request.link(from_us=next_us, skip=shown, since=since and since.isoformat(" "))


def _filter(request: Request) -> Filter:
    """Return the filter that the request's parameters describe. Raises InputError."""
    text = request.text("search", "")
    if len(text) > TEXT_CHARS_MAX:
        raise InputError(f"the text to search for has more than {TEXT_CHARS_MAX:,} characters: shorten it")
    since = _time(request, "since")
    until = _time(request, "until")
    if since and until and since >= until:
        raise InputError("the start time is not before the end time: correct one of them")
    stored = max(PRINTED_ESCAPE.split(text), key=len)  # The nodes search the output itself, which lacks the page's escapes.
    return Filter(
        since_us=max(_microseconds(since) if since else 0, request.number("from_us", 0)),
        until_us=_microseconds(until) if until else NEVER_US,
        texts=(stored,) if stored else (),
        ignores_case=True,
        task=request.number("task", 0),
    )


def _time(request: Request, name: str) -> datetime | None:
    text = request.text(name, "")
    return parse_time(text) if text else None


def _microseconds(moment: datetime) -> int:
    return max(round(moment.timestamp() * 1e6), 1)  # 0 would mean that no time was given


def _decode(cursor: str) -> Feed | None:
    """Return the feed that the parameter `cursor` encodes, or None if the parameter is empty. Raises InputError."""
    try:
        return msgspec.msgpack.decode(base64.urlsafe_b64decode(cursor), type=Feed) if cursor else None
    except (ValueError, msgspec.DecodeError):
        raise InputError(BAD_CURSOR) from None


def _command(request: Request, name: str, wanted: Filter, of_requests: bool) -> str:
    """Return the command that makes the same search in a terminal."""
    words = ["loggos", "fleet", "logs", name.removesuffix(".")]
    if of_requests:
        words.append("--requests")
    if wanted.task:
        words += ["--task", str(wanted.task)]
    for option in ("since", "until"):
        if moment := _time(request, option):
            words += [f"--{option}", moment.isoformat()]
    for text in wanted.texts:
        words += ["-i", f"--grep={text}"]
    return shlex.join(words)
