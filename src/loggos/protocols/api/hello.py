"""The endpoint with which a client of the fleet's API begins each connection."""

from typing import Final, NotRequired, TypedDict

from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class Greeting(TypedDict):
    """What an agent says about itself, its cluster and the caller."""

    node: int
    agents: list[str]  # the addresses of the agents that the caller can turn to
    token_file: str  # the path of the node's token, or "" on a cluster with users
    routes: list[str]  # the names of the endpoints that the agent serves
    level: NotRequired[int]  # the cluster's feature level; agents of level 5 do not send it
    may_view: NotRequired[bool]  # whether the caller may view any workload; agents up to level 7 do not send it


HELLO: Final = Endpoint("hello", FleetRight.USER, Arguments, Greeting, level=5)
