"""The console as an ASGI application: its routes, and the checks that every request passes (S11, S12)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import parse_qsl

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request as HttpRequest
from starlette.responses import HTMLResponse, JSONResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from loggos.ui.actions import Action
from loggos.ui.area import Page
from loggos.ui.areas import load_areas
from loggos.ui.failures import EXPECTED_ERRORS, describe
from loggos.ui.rendering import render
from loggos.ui.request import Request
from loggos.ui.responses import frame, run_action, show_dialog, show_page
from loggos.ui.sessions import Sessions

TOKEN_HEADER: Final = "Loggos-Token"  # the console's script always sends it, and no other site can
POLICY: Final = "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'"


class Console:
    """Dispatches requests to the areas."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions

    def application(self) -> Starlette:
        """Return the ASGI application."""
        routes: list[BaseRoute] = [
            Mount("/static", StaticFiles(packages=[("loggos.ui", "static")])),
            Route("/sign-in", self._sign_in, methods=["POST"]),
        ]
        for area in load_areas().values():
            routes += [Route(path, partial(self._page, page)) for path, page in area.pages.items()]
            routes += [Route(path, partial(self._page, page), methods=["POST"]) for path, page in area.forms.items()]
            for name, action in area.actions.items():
                routes.append(Route(f"/actions/{name}", partial(self._action, action), methods=["GET", "POST"]))
        return Starlette(routes=routes)

    async def _page(self, page: Page, http: HttpRequest) -> Response:
        return await self._as_user(http, lambda request: show_page(page, request, TOKEN_HEADER not in http.headers))

    async def _action(self, action: type[Action], http: HttpRequest) -> Response:
        is_run = http.method == "POST" and "preview" not in http.query_params
        return await self._as_user(http, partial(run_action if is_run else show_dialog, action))

    async def _as_user(self, http: HttpRequest, respond: Callable[[Request], Response]) -> Response:
        session = self._sessions.find(http.headers.get(TOKEN_HEADER, ""))
        if session is not None:
            request = Request(http.url.path, await _parameters(http), session.clients, session.cache)
            response = await run_in_threadpool(respond, request)
        elif TOKEN_HEADER in http.headers:
            response = HTMLResponse(render("templates/sign_in.html"), headers={"Loggos-Sign-In": "required"})
        else:
            response = frame()
        response.headers.update({"Content-Security-Policy": POLICY, "Cache-Control": "no-store"})
        return response

    async def _sign_in(self, http: HttpRequest) -> Response:
        form = await _parameters(http)
        try:
            token = await run_in_threadpool(self._sessions.sign_in, form.get("user", ""), form.get("secret", ""))
        except EXPECTED_ERRORS as error:
            return JSONResponse({"error": describe(error)})
        return JSONResponse({"token": token})


async def _parameters(http: HttpRequest) -> dict[str, str]:
    return {**dict(parse_qsl((await http.body()).decode(errors="replace"), keep_blank_values=True)), **http.query_params}
