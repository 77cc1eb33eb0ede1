"""A client of a simulated cluster that has users. The simulator has no TLS; tests/interop/files/test_secured.py covers that."""

from functools import partial

from loggos.security.basic_auth import format_basic
from loggos.security.credentials import Credential, hash_secret
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.state_machine import AddUser, ChangeGrants
from tests.files.simulation.play import Play, story
from tests.files.webhdfs.http_client import METHODS

DENIED = "AccessControlException"


def credential(secret):
    return Credential(hash_secret(secret.encode()))


def basic(user, secret=""):
    return {"Authorization": format_basic(user, secret or f"secret of {user}")}


def allow(path, operation=Operation.ALL, **fields):
    """A grant whose subject is still missing."""
    return partial(Grant, **{"resource": ResourceType.FILE, "is_prefix": True, **fields}, name=path, operation=operation)


def deny(path, operation=Operation.ALL, **fields):
    return allow(path, operation, is_deny=True, **fields)


class SecuredPlay(Play):
    async def change(self, command):
        await self.cluster.nodes["n1"].security.change(command)

    async def add_user(self, name, *grants, roles=()):
        await self.change(AddUser(name, roles, credential(f"secret of {name}")))
        await self.grant(name, *grants)

    async def grant(self, name, *grants):
        await self.change(ChangeGrants(add=tuple(grant(f"user:{name}") for grant in grants)))

    async def send(self, user, op, path, body=b"", **parameters):
        return await self.request(METHODS[op], path, op, body, headers=basic(user), **parameters)

    async def may(self, user, op, path, body=b"", **parameters):
        """Whether the request succeeds. It must not fail for any reason but a missing right."""
        answer = await self.send(user, op, path, body, **parameters)
        assert answer.is_done or answer.exception == DENIED, answer
        assert answer.body != b'{"boolean":false}', (op, path)
        return answer.is_done

    async def write(self, user, *paths, **parameters):
        for path in paths:
            assert await self.may(user, "CREATE", path, b"abc", **parameters), path

    async def names(self, user, path):
        return [each["pathSuffix"] for each in (await self.send(user, "LISTSTATUS", path)).json["FileStatus"]]


def secured_story(security="enforced", nodes=1):
    return story(nodes=nodes, security=security, kind=SecuredPlay)
