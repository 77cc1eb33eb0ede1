import json
from contextlib import closing

import pytest

from loggos.jobs.ledger.cluster import ClusterBackend
from loggos.testing import start_cluster
from tests.fleet.running import running_fleet


@pytest.mark.slow
def test_only_old_jobs_that_have_ended_are_pruned_and_their_output_stays(tmp_path):
    (tmp_path / "words").write_text("one two\n")
    with running_fleet(1) as fleet:

        def job(user, *words, check=True):
            fleet.environment["LOGGOS_JOBS"] = str(tmp_path / user)
            return fleet.cli("job", *words, cwd=tmp_path, check=check)

        def prune(*words):
            return json.loads(job("alice", "prune", "--json", *words).stdout)

        for user, name, mapper in (("alice", "good", "cat"), ("alice", "bad", "false"), ("bob", "other", "cat")):
            done = job(user, "stream", "-input", "words", "-output", name, "-mapper", mapper, check=False)
            assert bool(done.returncode) == (name == "bad"), done.stderr
        assert prune()["deleted"] == []
        assert "has no unit" in job("alice", "prune", "--older-than", "7", check=False).stderr
        planned = prune("--older-than", "0s", "--dry-run")
        assert [len(each) for each in planned.values()] == [2, 1, 0]
        assert prune("--older-than", "0s") == planned
        assert prune("--older-than", "0s", "--all-users")["deleted"] == planned["foreign"]
        assert json.loads(job("alice", "ls", "--json").stdout) == []
        assert {path.name for path in tmp_path.iterdir()} == {"in", "words", "alice", "bob", "good", "other"}


@pytest.mark.slow
def test_a_ledger_longer_than_one_multi_is_deleted_whole_and_its_neighbour_stays():
    with start_cluster() as cluster, closing(ClusterBackend(cluster.hosts)) as backend:
        for job, length in (("long", 250), ("kept", 1)):
            assert all(backend.write(job, position, b"entry") for position in range(length))
        backend.delete("long")
        backend.delete("long")
        assert backend.jobs() == ["kept"]
