"""`loggos recover` and its `--rejoin` on data directories, without a running node."""

from __future__ import annotations

from pathlib import Path

import pytest

from loggos.backups.restore.recovery import RecoverySummary, offline_registry, recover, rejoin
from loggos.base.errors import ConfigError
from loggos.base.ids import NodeId, Slot, Stamps
from loggos.base.recovery_floor import RecoveryFloor
from loggos.cli.recover import describe
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run
from loggos.node.batch import encode_batch, encode_run
from loggos.node.disaster_recovery import RECOVERED_INCARNATION, write_recovered_state
from loggos.node.registrations.state_machine import MEMBERS, ChangeNodes, NodeInfo
from loggos.storage import identity as identities


def make_directory(data: Path, has_journal: bool) -> None:
    identity = identities.Identity(
        cluster="c", node=NodeId(1), incarnation=RECOVERED_INCARNATION, voters=[1, 2, 3], has_journal=has_journal
    )
    (data / identities.PATH).write_bytes(identities.encode(identity))
    for name in ("snapshots/1.snap", "data/blocks/7", *(["journal/1.log"] if has_journal else [])):
        (data / name).parent.mkdir(parents=True)
        (data / name).write_text(name)


def test_rejoin_refuses_the_node_that_was_just_recovered(tmp_path: Path) -> None:
    make_directory(tmp_path, has_journal=False)
    with pytest.raises(ConfigError, match="run --rejoin on the other nodes only"):
        rejoin(tmp_path, lambda: True)
    assert (tmp_path / "snapshots/1.snap").exists()
    (tmp_path / "snapshots").rename(tmp_path / "unwanted")
    assert rejoin(tmp_path, lambda: True) == tmp_path / "before-recovery-1"


def test_rejoin_refuses_an_interrupted_recovery(tmp_path: Path) -> None:
    make_directory(tmp_path, has_journal=True)
    (tmp_path / identities.RECOVERED).mkdir()
    (tmp_path / identities.PATH).rename(tmp_path / identities.RECOVERED / identities.PATH)
    with pytest.raises(ConfigError, match="was interrupted"):
        rejoin(tmp_path, lambda: True)


def test_an_interrupted_rejoin_can_be_repeated(tmp_path: Path) -> None:
    make_directory(tmp_path, has_journal=True)
    (tmp_path / "before-recovery-1").mkdir()
    (tmp_path / "journal").rename(tmp_path / "before-recovery-1/journal")
    aside = rejoin(tmp_path, lambda: True)
    assert aside == tmp_path / "before-recovery-2"
    assert not (tmp_path / identities.PATH).exists() and not (tmp_path / "snapshots").exists()
    assert (aside / "data/blocks/7").samefile(tmp_path / "data/blocks/7")


def test_the_recovered_node_must_be_a_voter(tmp_path: Path) -> None:
    make_directory(tmp_path, has_journal=True)
    with pytest.raises(ConfigError, match="node 1, which is not among the new voters"):
        recover(tmp_path, lambda left: True, voters=[2, 3])


def test_after_a_change_of_members_the_recovered_node_is_the_only_voter(tmp_path: Path) -> None:
    nodes = tuple(NodeInfo(node, node, f"10.0.0.{node}:2185", True, True) for node in (2, 3, 4))

    async def write_state() -> None:
        registry = offline_registry()
        command = encode_run(MEMBERS, NodeId(0), 0, ChangeNodes(nodes, ()).encoded())
        registry.apply(Slot(1), encode_batch(Stamps(1, 1, 5), [command]))
        identity = identities.Identity(cluster="c", node=NodeId(3), incarnation=RECOVERED_INCARNATION, voters=[])
        env = HostEnvironment(tmp_path)
        await write_recovered_state(env.disk, registry, identity, RecoveryFloor(0), nodes)
        await env.close()

    run(write_state)
    summaries: list[RecoverySummary] = []

    def confirm(summary: RecoverySummary) -> bool:
        summaries.append(summary)
        return True

    assert recover(tmp_path, confirm)
    assert (list(summaries[0].identity.voters), summaries[0].learners) == ([3], [2, 4])
    assert "each of nodes 2, 4" in describe(summaries[0]) and "the only voter" in describe(summaries[0])
