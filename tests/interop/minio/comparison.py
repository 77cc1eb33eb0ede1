"""Sends each request to both servers, and fails at the first difference that is not allowed."""

import re
from collections.abc import Callable
from typing import NamedTuple

from tests.interop.minio.messages import Request

ABSENT = "ABSENT"
REPLAY = "LOGGOS_MINIO_SEEDS={0}..{0} python3 dev.py test tests/interop/minio/test_replies.py::test_more_seeds"


class Difference(NamedTuple):
    request: Request
    field: str
    loggos: str
    minio: str
    loggos_reply: dict
    minio_reply: dict


class Allowed(NamedTuple):
    """A difference in one field of a reply.

    `request` is a regular expression for the start of the printed request. `field`, `loggos` and `minio` must match the whole
    name and the whole values. `only_if` is a further condition on the Difference.
    """

    reason: str
    request: str
    field: str
    loggos: str
    minio: str
    only_if: Callable = lambda seen: True

    def covers(self, seen):
        pairs = [(self.field, seen.field), (self.loggos, seen.loggos), (self.minio, seen.minio)]
        return all(re.fullmatch(*pair) for pair in pairs) and re.match(self.request, str(seen.request)) and self.only_if(seen)


class RepliesDiffer(AssertionError):
    pass


class Comparison:
    """The requests of one seed. `used` collects the entries of `allowed` that they needed."""

    def __init__(self, loggos, minio, allowed, seed):
        self.servers = (loggos, minio)
        self.allowed = allowed
        self.seed = seed
        self.history = []
        self.used = set()
        for server in self.servers:
            server.ids.clear()

    def send(self, request):
        """Return the replies of Loggos and of MinIO."""
        number = len(self.history)
        self.history.append(f"{number:4} {request}")
        try:
            ours, theirs = [server.send(request, number) for server in self.servers]
        except Exception as error:
            error.add_note(self.report())
            raise
        self.history[-1] += f" -> {ours['status']}"
        names = sorted(ours.keys() | theirs.keys()) if ours["status"] == theirs["status"] else ["status"]
        for name in [name for name in names if ours.get(name) != theirs.get(name)]:
            seen = Difference(request, name, ours.get(name, ABSENT), theirs.get(name, ABSENT), ours, theirs)
            if entry := next((each for each in self.allowed if each.covers(seen)), None):
                self.used.add(entry)
            else:
                self.fail(seen)
        return ours, theirs

    def fail(self, seen):
        summary = f"{seen.field} is {seen.loggos!r} in Loggos, and {seen.minio!r} in MinIO, for {seen.request}"
        raise RepliesDiffer(f"{summary}\n{self.report()}\nLoggos: {seen.loggos_reply}\nMinIO:  {seen.minio_reply}")

    def report(self):
        return "\n".join([f"The requests of seed {self.seed}:", *self.history, f"Replay: {REPLAY.format(self.seed)}"])
