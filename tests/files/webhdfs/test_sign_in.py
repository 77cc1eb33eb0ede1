"""Basic authentication, delegation tokens, and what happens to connections when rights change."""

import asyncio
from dataclasses import replace

from loggos.files.webhdfs.router import redacted
from loggos.security.delegation_tokens import DelegationToken, parse_token, token_file
from loggos.security.grants import ResourceType
from loggos.security.state_machine import AddUser, ChangeGrants, Enforce, RemoveUser, RetireSecrets, RotateSecret
from tests.files.simulation.kit import BLOCK
from tests.files.simulation.play import data
from tests.files.webhdfs.secured_play import DENIED, allow, basic, credential, deny, secured_story


async def home(play, **parameters):
    """The caller's home directory, which shows who it is, or the exception."""
    answer = await play.request("GET", "/", "GETHOMEDIRECTORY", **parameters)
    return answer.exception or answer.json


async def token_of(play, user, **parameters):
    return (await play.send(user, "GETDELEGATIONTOKEN", "/", **parameters)).json["urlString"]


@secured_story("mixed")
async def test_anonymous_clients_work_until_security_is_enforced(play):
    await play.add_user("alice")
    assert await home(play) == "/user/root"
    assert (await play.do("GET", "/", "GETDELEGATIONTOKEN")).json is None
    assert await home(play, headers=basic("alice")) == "/user/alice", "user.name is ignored"
    assert await home(play, headers=basic("alice"), doas="root") == "AuthorizationException"
    assert not await play.may("alice", "MKDIRS", "/d")
    for headers in (basic("alice", "wrong"), basic("bob"), {"Authorization": "Bearer x"}, {"Authorization": "Basic é".encode()}):
        assert await home(play, headers=headers) == "AuthenticationException"
    assert await home(play, delegation="nonsense") == "InvalidToken"
    upload = await play.begin("PUT", "/f", "CREATE")
    upload.send(data(BLOCK))
    await asyncio.sleep(1)
    await play.change(Enforce())
    assert (await upload.done).status == 0
    assert await home(play) == await home(play, doas="alice") == "AuthenticationException"


@secured_story(nodes=3)
async def test_a_token_works_on_every_node_until_it_expires_or_its_secret_is_removed(play):
    await play.add_user("alice", allow("/data"))
    await play.add_user("boss", roles=("admin",))
    token, short = await token_of(play, "alice"), await token_of(play, "alice", lifetime=5)
    assert [await home(play, delegation=short, at=node) for node in (1, 2, 3)] == ["/user/alice"] * 3
    parsed = parse_token(token)
    for altered in (replace(parsed, user="boss"), replace(parsed, expires_ms=1 << 60), replace(parsed, password=b"")):
        assert await home(play, delegation=altered.to_url_string()) == "InvalidToken"
    assert (await play.request("GET", "/", "GETDELEGATIONTOKEN", delegation=token)).exception == DENIED
    assert (await play.send("alice", "RENEWDELEGATIONTOKEN", "/", token=token)).json == parsed.expires_ms
    assert (await play.send("alice", "CANCELDELEGATIONTOKEN", "/", token=token)).exception == "UnsupportedOperationException"
    redirect = await play.do("PUT", "/data/f", "CREATE", delegation=token, data="false", noredirect="true")
    assert f"delegation={token}&" in redirect.json and "user.name" not in redirect.json
    await asyncio.sleep(5)
    expired = await play.request("GET", "/", "GETHOMEDIRECTORY", delegation=short)
    assert (expired.status, expired.exception) == (403, "InvalidToken")
    assert b"has expired" in expired.body and short.encode() not in expired.body
    assert (await play.send("alice", "RENEWDELEGATIONTOKEN", "/", token=short)).exception == "InvalidToken"
    await play.change(RotateSecret("alice", credential("next"), keep_old=True))
    assert await home(play, delegation=token) == "/user/alice"
    await play.change(RetireSecrets("alice"))
    assert await home(play, delegation=token) == "InvalidToken"
    await play.change(RemoveUser("alice"))
    await play.change(AddUser("alice", (), credential("secret of alice")))
    assert await home(play, delegation=token) == "InvalidToken"


@secured_story(nodes=3)
async def test_a_node_that_is_cut_off_sends_a_user_that_it_does_not_know_elsewhere(play):
    await play.add_user("alice")
    assert await home(play, headers=basic("alice"), at=3) == "/user/alice"
    play.cluster.env.network.partition([["n1", "n2"], ["n3"]])
    await asyncio.sleep(5)
    await play.add_user("bob")
    assert await home(play, headers=basic("alice"), at=3) == "/user/alice"
    assert await home(play, headers=basic("bob"), at=3) == "RetriableException"
    assert await home(play, headers=basic("bob"), at=1) == "/user/bob"


@secured_story()
async def test_an_upload_ends_only_when_its_user_loses_a_right(play):
    for user in ("alice", "bob"):
        await play.add_user(user, allow("/data"))
    uploads = [await play.begin("PUT", f"/data/{user}", "CREATE", headers=basic(user)) for user in ("alice", "bob")]
    for upload in uploads:
        upload.send(data(BLOCK))
    await asyncio.sleep(1)
    await play.grant("bob", allow("/more"), deny("t", resource=ResourceType.TOPIC))
    await play.change(ChangeGrants(remove=(allow("/data")("user:alice"),)))
    assert [(await upload.end()).status for upload in uploads] == [0, 201]
    await asyncio.sleep(1)
    assert await play.names("bob", "/data") == ["bob"]
    assert not await play.may("alice", "CREATE", "/data/alice") and await play.may("bob", "MKDIRS", "/more")


def test_a_token_has_hadoops_encoding():
    token = DelegationToken("al", "", 128, 0x10203, "h:1", b"pw")
    identifier = b"\0" + b"\2al" + b"\0" + b"\0" + b"\x8f\x80" + b"\x8d\1\2\3" + b"\0\0"
    assert token.to_bytes() == b"\x0e" + identifier + b"\2pw" + b"\x13SWEBHDFS delegation" + b"\3h:1"
    assert token_file(token, ["h:1", "h:1"]) == b"HDTS\0\1\3h:1" + token.to_bytes() + b"\0"
    text = token.to_url_string()
    assert parse_token(text) == token and "pw" not in repr(token)
    assert [parse_token(text[:size]) for size in range(len(text) - 1)] == [None] * (len(text) - 1)
    assert [parse_token(odd) for odd in ("é", "_" * 40, "iP__________", "AAAAAA")] == [None] * 4


def test_tokens_are_redacted_however_they_are_spelled():
    logged = redacted("/webhdfs/v1/f?op=OPEN&%44elegation=one&delegation=two&TOKEN=three")
    assert logged == "/webhdfs/v1/f?op=OPEN&delegation=REDACTED&token=REDACTED"
