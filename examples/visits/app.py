"""A WSGI application that counts its visits in PostgreSQL."""

import os
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIEnvironment

import psycopg


def application(request: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    page = count_visit() if request["PATH_INFO"] == "/" else "ok\n"
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [page.encode()]


def count_visit() -> str:
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        database.execute("INSERT INTO visits VALUES (now())")
        [(count,)] = database.execute("SELECT count(*) FROM visits")
    return f"Visit number {count}\n"
