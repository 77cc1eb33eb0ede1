"""Puts into words why the proxies hold back a service's requests: which limits are in force, what proved them, and the remedy."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from loggos.protocols.service_watch import BY_CLIENT, BY_CONCURRENCY, BY_LOSSES, BY_WORKERS, Limit

PAGES_MAX: Final = 3
PAGE_CHARACTERS_MAX: Final = 40
_ADD_REPLICAS: Final = "add replicas with `loggos fleet scale {owner} REPLICAS` or `autoscale`"


def _places(limits: Sequence[Limit]) -> str:
    """Return the size of a limit, which is a range if the proxies or the replicas differ."""
    lowest = min(limit.places for limit in limits)
    highest = max(limit.places for limit in limits)
    if lowest < highest:
        return f"{lowest:,} to {highest:,} requests"
    return "1 request" if highest == 1 else f"{highest:,} requests"


def _seconds(time_s: float) -> str:
    return f"{1000 * time_s:.0f} ms" if time_s < 1 else f"{time_s:.1f} s"


def _losses(limits: Sequence[Limit]) -> str:
    lost = sum(limit.lost for limit in limits)
    requests = "1 request" if lost == 1 else f"{lost:,} requests"
    return f"{requests} went unanswered after a wait of {_seconds(max(limit.waited_s for limit in limits))}"


def _pages(limits: Sequence[Limit]) -> str:
    """Return a few of the limited pages. Visitors choose their names, so these are shortened and percent-encoded."""
    names = sorted({page.lstrip("/")[:PAGE_CHARACTERS_MAX] for limit in limits for page in limit.pages})
    shown = ", ".join(f"`/{quote(name, safe='%')}`" for name in names[:PAGES_MAX])
    return f"{shown} and other pages" if len(names) > PAGES_MAX else shown


def _of_concurrency(limits: Sequence[Limit]) -> str:
    return f"each proxy sends a replica at most {_places(limits)} at once, as `concurrency` sets"


def _of_workers(limits: Sequence[Limit]) -> str:
    size = f"each proxy sends a replica at most {_places(limits)} at once"
    if not any(limit.is_proven for limit in limits):
        return f"{size}, while it measures the wait for a worker"
    return f"{size}, because a test connection waited {_seconds(max(limit.waited_s for limit in limits))} for a worker"


def _of_losses(limits: Sequence[Limit]) -> str:
    pages = _pages(limits)
    scope = f" for {pages}" if pages else ""
    if all(limit.is_proven for limit in limits):
        result = "responses are prompt under this limit"
    else:
        result = "this limit is on trial while the replicas finish the abandoned requests"
    return f"each proxy allows {_places(limits)} at once{scope}, because {_losses(limits)}; {result}"


def _of_client(limits: Sequence[Limit]) -> str:
    reason = "one client held most of the open requests"
    if any(limit.lost for limit in limits):
        reason += f" and {_losses(limits)}"
    clause = f"the proxy allows {_places(limits)} at once and lets other clients go first, because {reason}"
    return clause if all(limit.is_proven for limit in limits) else f"{clause}; this limit is on trial"


class LimitTexts(NamedTuple):
    """The words for one kind of limit. `what` and `remedy` are format strings of `owner`, and `describe` returns a clause."""

    what: str
    describe: Callable[[Sequence[Limit]], str]
    remedy: str


# If several kinds are in force, the first has the most specific remedy.
_TEXTS: Final = {
    BY_CLIENT: LimitTexts(
        "One client sends {owner} more requests than it can serve",
        _of_client,
        "find the client's address with `loggos fleet logs {owner} --requests`, and set `rate_limit` if it is a crawler or a "
        "flood. If it is your load balancer or CDN, list it in `trusted_proxies`. "
        f"If you want its requests served, {_ADD_REPLICAS}",
    ),
    BY_LOSSES: LimitTexts(
        "Requests queue inside the replicas of {owner}",
        _of_losses,
        "find what these requests wait for, such as a pool of database connections or threads, and enlarge it or make them "
        f"faster. If each replica has its own, {_ADD_REPLICAS}. That does not help with a database or an API that all share",
    ),
    BY_CONCURRENCY: LimitTexts(
        "Requests wait for the workers of {owner}",
        _of_concurrency,
        f"if a replica can work on more requests at once, raise `concurrency` or remove it. Otherwise {_ADD_REPLICAS}",
    ),
    BY_WORKERS: LimitTexts(
        "Requests wait for the workers of {owner}",
        _of_workers,
        f"{_ADD_REPLICAS}, or give each replica more workers",
    ),
}


def leading_texts(limits: Sequence[Limit]) -> LimitTexts:
    """Return the words for the limit that decides the remedy. Without a known limit, they are those for busy workers."""
    kinds = {limit.kind for limit in limits}
    return next((texts for kind, texts in _TEXTS.items() if kind in kinds), _TEXTS[BY_WORKERS])


def limit_clauses(limits: Sequence[Limit]) -> list[str]:
    """Return a clause for each kind of limit. Kinds that only a later version of Loggos knows are left out."""
    by_kind = {kind: [limit for limit in limits if limit.kind == kind] for kind in _TEXTS}
    return [_TEXTS[kind].describe(of_kind) for kind, of_kind in by_kind.items() if of_kind]
