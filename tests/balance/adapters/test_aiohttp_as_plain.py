"""`BalancedSession` does what aiohttp's own session does, in all but the choice of the server.

Each case runs with a plain session, and with ones whose pool holds two servers of the same application. What the servers saw and
what the caller got must be equal.
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import aiohttp
import pytest

from loggos.balance.adapters.aiohttp import BalancedSession
from tests.balance.real.echo import Farm

Options = dict[str, Any]
Steps = tuple[tuple[str, str, Options], ...]


async def parts(*given: Any) -> AsyncIterator[bytes]:
    """A body that is made as it is sent; an exception among the parts is raised."""
    for part in given:
        if isinstance(part, Exception):
            raise part
        yield part


def form() -> aiohttp.FormData:
    data = aiohttp.FormData()
    data.add_field("a", "1 2")
    return data


def case(*steps: tuple[str, str, Options], **session: Any) -> tuple[Steps, Options]:
    """Requests of one session, in order, and the session's options. `OTHER` in a URL is a server that is not in the pool."""
    return steps, session


CASES = {
    "query and headers": case(("GET", "/a?x=1", {"params": {"y": "ü"}, "headers": {"X-A": "1"}})),
    "a host header": case(("GET", "/", {"headers": {"Host": "accounts"}})),
    "every method": case(*[(method, "/", {}) for method in ("GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE")]),
    "json": case(("POST", "/", {"json": {"a": [1, None]}})),
    "a form": case(("POST", "/", {"data": form})),
    "a file": case(("POST", "/", {"data": lambda: io.BytesIO(b"text")})),
    "a stream": case(("POST", "/", {"data": lambda: parts(b"one", b"two")})),
    "cookies": case(("GET", "/cookies", {}), ("GET", "/", {}), ("GET", "/deep/er", {}), ("GET", "/forget", {}), ("GET", "/", {})),
    "cookies of the session": case(("GET", "/", {}), ("GET", "/", {"cookies": {"more": "2"}}), cookies={"mine": "1"}),
    "no cookies": case(("GET", "/cookies", {}), ("GET", "/", {}), cookie_jar=aiohttp.DummyCookieJar),
    "credentials": case(("GET", "/private", {}), ("GET", "/private", {"headers": {"Authorization": "Basic me"}})),
    "credentials in the URL": case(("GET", "USER/private", {})),
    "headers of the session": case(("GET", "/", {}), ("GET", "OTHER/", {}), headers={"X-A": "1", "User-Agent": "me"}),
    "gzip": case(("GET", "/gzip", {})),
    "errors are answers": case(("GET", "/status/404", {}), ("POST", "/status/503", {}), ("GET", "/status/500", {})),
    "errors are raised": case(
        ("GET", "/status/404", {}),
        ("GET", "/status/500", {}),
        ("POST", "/status/503", {}),
        ("GET", "/status/404", {"raise_for_status": False}),
        raise_for_status=True,
    ),
    "redirects by the name of the method": case(
        *[(method, "/redirect/302?to=/landed", {}) for method in ("get", "options", "head", "post", "put", "patch", "delete")],
        ("head", "/redirect/302?to=/landed", {"allow_redirects": True}),
        ("HEAD", "/redirect/302?to=/landed", {}),
    ),
    "redirects not followed": case(
        ("GET", "/redirect/302?to=/", {"allow_redirects": False}), ("get", "/redirect/302?to=/", {"allow_redirects": False})
    ),
    "redirects by status": case(
        *[("POST", f"/redirect/{status}?to=/landed", {"data": b"body"}) for status in (301, 302, 303, 307, 308)]
    ),
    "a relative redirect": case(("GET", "/redirect/302?to=../up?q=1", {})),
    "a redirect without a place": case(("GET", "/redirect/302", {})),
    "a redirect to itself": case(("GET", "/loop", {"max_redirects": 3})),
    "a redirect to another host": case(("GET", "/redirect/302?to=OTHER/photo", {"headers": {"Authorization": "secret"}})),
    "a redirect there and back": case(("GET", "/redirect/302?to=OTHER/redirect/302?to=SERVICE/", {})),
    "a redirect to nobody": case(("GET", "/redirect/302?to=http://127.0.0.1:1/", {})),
    "a redirect to a failure": case(("GET", "/redirect/302?to=OTHER/status/503", {})),
    "a redirect to no web page": case(("GET", "/redirect/302?to=ftp://files/", {})),
    "another host": case(("GET", "OTHER/photo", {}), ("GET", "/", {})),
    "no URL": case(("GET", "http://[/", {})),
    "a forbidden header": case(("GET", "/", {"headers": {"X-A": "two\nlines"}})),
    "a header that is no text": case(("GET", "/", {"headers": {"X-A": 5}})),
    "a body that cannot be written": case(("POST", "/", {"data": object})),
    "a body of text parts": case(("POST", "/", {"data": lambda: parts("text")})),
    "a body that cannot be made": case(("POST", "/", {"data": lambda: parts(b"one", ConnectionError("the caller's own"))})),
}


async def awaited(session: aiohttp.ClientSession | BalancedSession, service: str) -> list[Any]:
    """Answers that are awaited, alone or as tasks, and read as a stream."""
    answer = await session.get(service + "/a")
    lines = [line async for line in (await session.get(service + "/large")).content]
    task = asyncio.create_task(session.get(service + "/b"))
    both = await asyncio.gather(session.get(service + "/c"), session.head(service + "/d"))
    return [await answer.content.read(), lines, await (await task).text(), [one.status for one in both], await both[0].read()]


def test_awaited_answers_can_be_read_in_every_way() -> None:
    async def scenario() -> None:
        async with Farm() as farm, aiohttp.ClientSession() as plain, BalancedSession(farm.pool, farm.service) as balanced:
            assert await awaited(balanced, farm.service) == await awaited(plain, farm.service)

    asyncio.run(scenario())


def shown(answer: aiohttp.ClientResponse, text: str) -> tuple[Any, ...]:
    """What the caller got."""
    history = [(step.status, str(step.url)) for step in answer.history]
    cookies = {name: one.value for name, one in answer.cookies.items()}
    return answer.status, str(answer.url), dict(answer.headers), text, history, cookies, str(answer.request_info.url)


async def run(farm: Farm, session: aiohttp.ClientSession | BalancedSession, steps: Steps) -> tuple[Any, ...]:
    got: list[tuple[Any, ...]] = []
    for method, url, more in steps:
        made = {key: value() if callable(value) else value for key, value in more.items()}
        url = farm.url(url).replace("USER", farm.service.replace("://", "://me:secret@"))
        url = url if "://" in url.partition("?")[0] else farm.service + url
        try:
            send_request = getattr(session, method) if method.islower() else partial(session.request, method)
            async with send_request(url, **made) as answer:
                got.append(shown(answer, await answer.text()))
        except Exception as error:
            got.append((type(error), getattr(error, "status", None), type(error.__cause__)))
    return farm.taken(got)


@pytest.mark.parametrize("name", CASES)
def test_the_same_as_plain_aiohttp(name: str) -> None:
    steps, options = CASES[name]

    async def scenario() -> None:
        async with Farm() as farm:
            made = {key: value() if key == "cookie_jar" else value for key, value in options.items()}
            async with aiohttp.ClientSession(**made) as session:
                plain = await run(farm, session, steps)
            async with BalancedSession(farm.pool, farm.service, **made) as balanced:
                assert await run(farm, balanced, steps) == plain
            async with aiohttp.ClientSession(**made) as session:
                assert await run(farm, BalancedSession(farm.pool, farm.service, session), steps) == plain
            failures = sum(2 for got in plain[-1] if {500, 503} & {*got[:2]} and farm.other.address not in str(got[1]))
            assert sum(status.failed for status in farm.pool.status()) == failures, "nothing else speaks against a server"
            assert all(status.usable and status.in_flight == 0 for status in farm.pool.status())

    asyncio.run(scenario())
