"""How the server's side of the HTTP APIs checks a call, and how it encodes results and errors."""

from __future__ import annotations

import json

import pytest

from loggos.base.errors import ConfigError, NotReadyError, OverloadedError
from loggos.base.state_machine import CommandRejectedError
from loggos.node.api import STATUSES, ApiError, decode_arguments, error_response, require_json_post, result_response
from loggos.node.http_server import API_PATH, JSON, HttpRequest, HttpResponse
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.error_codes import ErrorCode
from loggos.security.access import SignInError


class Resize(Arguments, frozen=True):
    count: int = 1


def call(body: bytes = b"", method: str = "POST", content_type: str = JSON) -> HttpRequest:
    return HttpRequest(API_PATH + "resize", method=method, content_type=content_type, body=body)


@pytest.mark.parametrize(
    ("kind", "status"),
    [
        (ApiError, 400),
        (SignInError, 401),
        (CommandRejectedError, 409),
        (ConfigError, 409),
        (NotReadyError, 503),
        (OverloadedError, 503),
    ],
)
def test_each_kind_of_error_has_its_status(kind: type[Exception], status: int) -> None:
    response = error_response(kind("the reason"), STATUSES)
    assert (response.status, json.loads(response.body)) == (status, {"error": "the reason"})


def test_an_error_with_a_code_carries_it_in_the_response() -> None:
    response = error_response(ApiError("no such call", 404, ErrorCode.UNKNOWN_ENDPOINT), STATUSES)
    assert (response.status, json.loads(response.body)) == (404, {"error": "no such call", "code": "unknown_endpoint"})


def test_bytes_are_returned_as_they_are_and_other_results_as_json() -> None:
    assert result_response(b"\0\xff") == HttpResponse("application/octet-stream", b"\0\xff", 200)
    assert result_response(Resize(2)) == HttpResponse(JSON, b'{"count":2}', 200)


@pytest.mark.parametrize(("method", "content_type", "status"), [("GET", JSON, 405), ("POST", "text/plain", 415)])
def test_a_call_must_be_a_post_of_json(method: str, content_type: str, status: int) -> None:
    require_json_post(call(content_type="Application/JSON; charset=utf-8"))
    with pytest.raises(ApiError) as raised:
        require_json_post(call(method=method, content_type=content_type))
    assert raised.value.status == status
    assert error_response(raised.value, STATUSES).allow == ("POST" if status == 405 else "")


def test_an_empty_body_gives_the_default_arguments() -> None:
    assert decode_arguments(call(), Resize) == Resize(1)


@pytest.mark.parametrize(
    ("body", "why"),
    [(b"{", "truncated"), (b'{"size":1}', "unknown field `size`"), (b'{"count":%d}' % 2**64, "more than 64 bits")],
)
def test_invalid_arguments_are_rejected_with_the_name_of_the_call(body: bytes, why: str) -> None:
    with pytest.raises(ApiError, match=f"invalid arguments for resize: .*{why}") as raised:
        decode_arguments(call(body), Resize)
    assert raised.value.status == 400
