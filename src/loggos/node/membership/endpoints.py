"""The endpoints of the admin API that need no user: those with which a machine joins, and a member announces itself."""

from typing import Annotated, Any, Final, TypedDict

import msgspec

from loggos.base.engine_names import PAXOS
from loggos.base.ids import NODE_ID_MAX
from loggos.node.membership.saved_members import MemberRecord
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right
from loggos.security.authority import Authority

Word = Annotated[str, msgspec.Meta(min_length=1, max_length=300)]


class JoinRequest(Arguments, frozen=True):
    """The arguments of the admin API calls with which a machine joins the cluster.

    `secret` is from its one-time join token. `claim` identifies the machine, so that only it can repeat the call with that token
    (security/join_tokens.py). `address` is where other nodes will reach it. If the machine has been a node before, `former` is
    its cluster id, its node id, and the log slot in which it joined.
    """

    secret: Word
    claim: Word
    address: Word
    wants_vote: bool = True
    former: tuple[int, int, int] | None = None

    def __repr__(self) -> str:
        return f"JoinRequest({self.address!r})"


class Admission(msgspec.Struct, frozen=True):
    """The response to a machine that has joined the cluster: the member list, CAs and settings that it needs to start its node.

    `sections` has the configuration sections that all nodes share.
    """

    cluster: str
    record: MemberRecord
    authorities: tuple[Authority, ...]
    is_enforced: bool
    sections: dict[str, dict[str, Any]]
    consensus: str = PAXOS


KEY_PURPOSE: Final = "member announcements"


class Announcement(Arguments, frozen=True):
    """A secret that derives from the CA's key, and the sender's identity as in its `MemberRecord`."""

    secret: Word
    node: Annotated[int, msgspec.Meta(gt=0, le=NODE_ID_MAX)]
    joined: int
    cluster_id: int
    recovered_from: int

    def __repr__(self) -> str:
        return f"Announcement({self.node})"


class ProbeResult(TypedDict):
    """The random word that the cluster has sent to a joining machine, and whether that machine is still a member."""

    sent: str
    is_member: bool


class AdmittedHost(TypedDict):
    """The address from which a member has announced itself."""

    admitted: str


MEMBERS_AUTHORITIES: Final = Endpoint("members/authorities", Right.ANYONE, Arguments, list[bytes], level=5)
MEMBERS_PROBE: Final = Endpoint("members/probe", Right.ANYONE, JoinRequest, ProbeResult, level=5)
MEMBERS_JOIN: Final = Endpoint("members/join", Right.ANYONE, JoinRequest, Admission, level=5)
MEMBERS_ANNOUNCE: Final = Endpoint("members/announce", Right.ANYONE, Announcement, AdmittedHost, level=7)
