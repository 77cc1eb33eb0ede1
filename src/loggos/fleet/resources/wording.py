"""Puts a scarce resource into words, for problem reports, the CLI and the web console.

A *resource* is something that work can run out of, such as a node's CPU or a database's connections. It is *scarce* while work
waits for it, and its `wait` measures that. Its `owner` is the node or service that has it, and its `user` is what uses most of
it. A queue of jobs also has a name, `part`, and a `consumer`, which is the service that takes the jobs.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from loggos.base.durations import duration
from loggos.base.sizes import format_size
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.limit_wording import leading_texts, limit_clauses
from loggos.fleet.resources.records import Resource, User

LARGEST_USER: Final = "the largest user is "  # begins the clause that is hidden from users who are no administrators


class _Texts(NamedTuple):
    """The format strings of one kind of resource: the headline, the clause about the measured wait, and the advice."""

    what: str
    measured: str
    remedy: str


_LARGER: Final = "or add a node, or use a larger machine"
_ONE_CORE: Final = "1 core"
_TEXTS: Final = {
    "disk": _Texts(
        "Node {owner} is short of disk space",
        "",
        "`loggos status` names what has filled the disk, and the command that frees it",
    ),
    "memory": _Texts(
        "Node {owner} is short of memory",
        "work waited for memory {wait:.0%} of the time",
        f"see what uses it with `loggos top`. Stop what you do not need, {_LARGER}",
    ),
    "io": _Texts(
        "Node {owner} waits for its disk",
        "work waited for I/O {wait:.0%} of the time",
        "find what reads or writes most with `iotop` on that machine, and stop it, or use a faster disk",
    ),
    "cpu": _Texts(
        "Node {owner} is short of CPU",
        "work waited for a core {wait:.0%} of the time",
        f"see what uses it with `loggos top`. Further replicas on it do not help: stop what you do not need, {_LARGER}",
    ),
    "lock": _Texts(
        "Queries of {owner} wait for a lock",
        "sessions that wait: {wait:,.0f}",
        "`loggos db show {owner}` names the session that blocks them, and the command that ends it",
    ),
    "connections": _Texts(
        "Database {owner} has no connections left",
        "refused connections: {wait:,.1f} per second",
        "`loggos db show {owner}` names what holds them. Further replicas would need more of them",
    ),
    "pool": _Texts(
        "Transactions wait for the pool of {owner}",
        "transactions that wait: {wait:,.0f}",
        "shorten the transactions, of which `loggos db show {owner}` lists the slowest statements. If the database has CPU and "
        "memory to spare, raise its `settings.max_connections`, half of which the pool gets. Further replicas do not help",
    ),
    "cpu_limit": _Texts(
        "Service {owner} is throttled by its `cpu_limit`",
        "its busiest replica reached the limit {wait:.0%} of the time",
        "raise `cpu_limit` in the fleet file and apply it, or add replicas with `loggos fleet scale {owner} REPLICAS`",
    ),
    "queue": _Texts(
        "The queue {part} of {owner} keeps growing",
        "jobs that wait: {wait:,.0f}",
        "add replicas with `loggos fleet scale {consumer} REPLICAS`, or let `autoscale` follow the queue's `backlog`. "
        "If the service scales by itself, raise its `max`",
    ),
}
_STALLED: Final = _Texts(
    "No worker takes jobs from the queue {part} of {owner}",
    _TEXTS["queue"].measured,
    "see `loggos fleet why {consumer}` and `loggos fleet logs {consumer}`, and check that its command reads this queue. "
    "If it is busy with long jobs, add replicas with `loggos fleet scale {consumer} REPLICAS`",
)
_FIND_CONSUMER: Final = "find the queue's WORKER among the services that `loggos db show {owner}` lists, or add one. Then "


def _texts_of(resource: Resource) -> _Texts:
    if resource.kind == "workers":  # What the requests wait for depends on the limit that holds them back.
        texts = leading_texts(resource.proxy_limits)
        return _Texts(texts.what, "requests in the proxies' queues: {wait:,.0f}", texts.remedy)
    return _STALLED if resource.is_stalled else _TEXTS[resource.kind]


def headline(resource: Resource) -> str:
    """Return what has run out, as a sentence without its full stop."""
    return _texts_of(resource).what.format(owner=resource.owner, part=resource.part)


def evidence(resource: Resource) -> str:
    """Return the duration, the wait, the use and the largest user, as clauses. The user comes last, since not all may see it."""
    kind = KINDS[resource.kind]
    clauses = [f"it has lasted for at least {duration(1000 * resource.scarce_s)}"]
    if resource.wait:
        # A node's wait is a share of the time, which is capped at 100 %.
        wait = min(resource.wait, 1) if resource.is_of_node else resource.wait
        clauses.append(_texts_of(resource).measured.format(wait=wait))
    clauses += limit_clauses(resource.proxy_limits)
    if resource.used is not None and resource.limit:
        used = _amount(min(resource.used, resource.limit), kind.unit)
        verb = "is" if used == _ONE_CORE else "are"
        clauses.append(f"{used} of {_amount(resource.limit, kind.unit)} {verb} in use")
    if resource.user is not None:
        clauses.append(f"{LARGEST_USER}{_named(resource.user)}, with {_amount(resource.user.amount, kind.unit)}")
    return "; ".join(filter(None, clauses))


def remedy(resource: Resource) -> str:
    """Return advice that ends the scarcity. If the largest user is known, the advice is about that user where possible."""
    user = resource.user
    if user is not None and user.kind == "program":
        return f"stop the program `{user.name}` on the machine of node {resource.owner}, or move it to another machine"
    if user is not None and user.kind == "host":
        return "ask the provider why it holds back the machine's CPU, or move to a machine with dedicated cores"
    if user is not None and user.kind == "workload":
        return f"make {user.name} need less, {_LARGER}. If it can wait, stop it with `loggos fleet stop {user.name}`"
    text = _texts_of(resource).remedy
    if KINDS[resource.kind].must_grow and not resource.consumer:  # It is a queue of jobs whose workers are unknown.
        text = _FIND_CONSUMER + text
    return text.format(owner=resource.owner, part=resource.part, consumer=resource.consumer or "WORKER")


def _named(user: User) -> str:
    if user.kind == "program":
        return f"the program `{user.name}`, outside Loggos"
    if user.kind == "process":
        return f"the process `{user.name}`"
    if user.kind == "host":
        return "the host of this virtual machine (steal time)"
    return user.name


def _amount(value: float, unit: str) -> str:
    if unit == "bytes":
        return format_size(value)
    if unit == "cores":
        return _ONE_CORE if round(value, 1) == 1 else f"{round(value, 1):g} cores"
    if not unit:  # Disk I/O has no limit and so no unit. Its users are measured in bytes per second.
        return f"{format_size(value)}/s"
    return f"{value:,.0f}"
