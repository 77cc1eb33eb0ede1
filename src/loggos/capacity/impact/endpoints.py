"""The endpoint of the admin API that says which nodes have the cluster's data."""

from typing import Final

from loggos.capacity.impact.inputs import Holdings
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right

MEMBERS_HOLDINGS: Final = Endpoint("members/holdings", Right.MONITOR, Arguments, Holdings, level=7)
