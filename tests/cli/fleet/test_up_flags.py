"""When `loggos up` runs the fleet."""

import pytest

from loggos.cli import cluster


@pytest.mark.parametrize(
    ("flags", "has_fleet"),
    [
        ({}, True),
        ({"fleet": False}, False),
        ({"advertise": "a.example"}, False),
        ({"advertise": "a.example", "fleet": True}, True),
        ({"advertise": "a.example", "secure": True}, True),
    ],
)
def test_a_cluster_that_is_open_to_the_network_runs_code_only_on_request(flags, has_fleet):
    """A client that reached an agent with the default settings could run scripts on it (consul#3087)."""
    assert cluster.runs_fleet(**flags) is has_fleet
