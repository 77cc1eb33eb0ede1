"""The decisions of `loggos db copy` that need no cluster."""

import pytest

from loggos.base.errors import InputError
from loggos.cli.db_copy import read_mask
from loggos.databases.api.copy_api import target_problem
from loggos.databases.postgres.copying.job import Job
from loggos.databases.postgres.copying.worker import lack_of_room
from loggos.fleet.specs.workloads import Postgres
from loggos.fleet.state.applications import Environment

GIB = 1 << 30


def test_only_an_environment_that_is_not_named_production_is_a_target():
    for environment in None, Environment("shop", "prod"), Environment("shop", "production"):
        assert "counts as production" in target_problem("a.db", "b.db", environment)
    for environment in Environment("shop", "staging"), Environment("shop", "preview", "pr-1"):
        assert target_problem("a.db", "b.db", environment) == ""


@pytest.mark.parametrize(
    ("of_target", "own_gib", "lacking"),
    [({1: 31}, 31, ""), ({1: 30}, 30, "node 1"), ({2: 21}, 11, ""), ({2: 21}, 10, "node 1"), ({2: 21, 3: 20}, 11, "node 3")],
)
def test_the_task_needs_the_size_once_and_each_replica_twice_besides_the_reserve(of_target, own_gib, lacking):
    job = Job("a.db", Postgres(), 1, "b.db", (), "", {node: gib * GIB for node, gib in of_target.items()})
    lack = lack_of_room(job, 10 * GIB, own_node=1, own_free_bytes=own_gib * GIB)
    assert lacking in lack and bool(lack) == bool(lacking)


@pytest.mark.parametrize(
    ("content", "complaint"),
    [(b" \n", "is empty"), (b"SELECT 1;\0TRUNCATE people", "UTF-8"), ("SELECT 'é'".encode("latin-1"), "UTF-8")],
)
def test_a_script_that_would_not_run_whole_is_refused(tmp_path, content, complaint):
    (tmp_path / "mask.sql").write_bytes(content)
    with pytest.raises(InputError, match=complaint):
        read_mask(str(tmp_path / "mask.sql"))
