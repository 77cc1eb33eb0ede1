"""The operations on objects that Loggos adds to WebHDFS follow S3's rules and rights."""

import asyncio
import json

from loggos.security.grants import Operation
from tests.files.s3.kit import s3_story
from tests.files.webhdfs.secured_play import allow, deny, secured_story


@s3_story()
async def test_only_the_headers_of_an_object_are_stored(play):
    headers = {"content-type": "a/b", "x-amz-meta-n": "\xe9", "x-amz-acl": "public-read", "set-cookie": "a=b"}
    await play.do("PUT", "/box", "PUTOBJECT", b"abc", key="k", objectheaders=json.dumps(headers))
    assert (await play.do("GET", "/box/k", "GETOBJECTHEADERS")).json == {"content-type": "a/b", "x-amz-meta-n": "\xe9"}
    assert "AllUsers" not in (await play.ok("GET", "/box/k?acl")).body.decode()


@s3_story()
async def test_invalid_headers_and_keys_store_nothing(play):
    invalid = [{"x-amz-meta-a": "b\r\nc: d"}, {"x-amz-meta-a\r\nc": "d"}, {"x-amz-meta-a": "\u20ac"}, {"x-amz-tagging": "a=?"}]
    for text in [*map(json.dumps, invalid), '{"expires": 0}', "[", "[]"]:
        assert (await play.request("PUT", "/box", "PUTOBJECT", b"abc", key="k", objectheaders=text)).status == 400, text
    for path, key in (("/box", "../k"), ("/box", ""), ("/", "k"), ("/absent", "k"), ("/box", ".snapshot/s/k")):
        assert (await play.request("PUT", path, "PUTOBJECT", b"abc", key=key)).status in (400, 403), (path, key)
    assert (await play.ok("GET", "/box")).all("Key") == []


@secured_story()
async def test_the_rights_are_those_of_the_key(play):
    await asyncio.sleep(3)  # Wait for the feature level to take effect.
    await play.add_user("owner", allow("/box"))
    await play.add_user("alice", allow("/box/in"), deny("/box/in/kept", Operation.DELETE))
    await play.write("owner", "/box/out", "/box/in/kept")
    for op, denied in (("PUTOBJECT", ["out", "/in/a"]), ("DELETEOBJECT", ["out", "/in/a", "in/kept"])):
        assert [key for key in ("in//a", *denied) if not await play.may("alice", op, "/box", key=key)] == denied
    await play.write("owner", "/box/in/private", permission="600")
    assert not await play.may("alice", "GETOBJECTHEADERS", "/box/in/private")
