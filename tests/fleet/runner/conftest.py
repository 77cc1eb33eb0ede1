import pytest

from tests.fleet.runner.harness import may_use_cgroups, runner_in


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    """A runner with the best limits that the machine allows, in a directory whose path is too long for a Unix socket."""
    with runner_in(tmp_path_factory.mktemp("runner") / ("long" * 30)) as harness:
        yield harness


@pytest.fixture(scope="module")
def polling(tmp_path_factory):
    with runner_in(tmp_path_factory.mktemp("polling"), may_use_cgroups=False) as harness:
        yield harness


@pytest.fixture
def confined(request):
    if not may_use_cgroups():
        pytest.skip("this user may not create cgroups")
    return request.getfixturevalue("runner")


@pytest.fixture(params=["confined", "polling"])
def either(request):
    return request.getfixturevalue(request.param)
