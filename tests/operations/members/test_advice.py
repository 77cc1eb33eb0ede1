"""What `loggos members` concludes from the list of nodes."""

import pytest

from loggos.client.membership import removal_obstacle, voter_warnings, with_addresses
from loggos.protocols.api.members import MemberView
from loggos.security.profile import Profile

ROLES = {"v": "voter", "l": "learner", "d": "data", "x": "learner"}


def cluster(letters):
    """One letter per node: its role, in upper case if it is running. X is a draining learner."""
    others = {"joined": 0, "address": "", "is_leader": False, "is_caught_up": True, "zone": "", "zookeeper": "", "console": ""}
    return [
        MemberView(node=node, role=ROLES[each.lower()], is_connected=each.isupper(), is_draining=each == "X", **others)
        for node, each in enumerate(letters, 1)
    ]


@pytest.mark.parametrize(
    ("letters", "obstacle"),
    [("VVV", ""), ("vVV", ""), ("VV", ""), ("DVv", ""), ("VVVVv", ""), ("VVv", "(3)"), ("VVVvv", "(4, 5)"), ("VL", "only voter")],
)
def test_the_first_node_may_leave_only_if_a_majority_remains(letters, obstacle):
    members = cluster(letters)
    found = removal_obstacle(members, members[0])
    assert obstacle in found and bool(found) == bool(obstacle)


@pytest.mark.parametrize(
    ("letters", "expected"),
    [
        ("V", ""),
        ("VVVD", ""),
        ("VVL", ""),
        ("VVVVv", ""),
        ("VVD", "two voters tolerate no failure"),
        ("VX", ""),
        ("VVX", "two voters tolerate no failure"),
        ("VVl", "two voters tolerate no failure"),
        ("VVv", "only 2 of 3 voters are running"),
        ("VL", "node 2 becomes a voter once another machine joins"),
    ],
)
def test_warnings(letters, expected):
    found = " ".join(voter_warnings(cluster(letters)))
    assert expected in found and bool(found) == bool(expected)


def test_a_profile_follows_the_nodes_unless_it_names_only_a_load_balancer():
    nodes = [{"host": "down", "zookeeper": "", "console": ""}, {"host": "added", "zookeeper": "added:1", "console": "added:2"}]
    updated = with_addresses(Profile(("gone:1", "down:1"), ("gone:2", "down:2"), "u", "s", ""), nodes)
    assert (updated.cluster, updated.consoles) == (("down:1", "added:1"), ("down:2", "added:2"))
    balanced = Profile(("balancer:1",), ("balancer:2",), "u", "s", "")
    assert with_addresses(balanced, nodes) == balanced
    assert with_addresses(balanced, nodes, is_forced=True).consoles == ("added:2",)
