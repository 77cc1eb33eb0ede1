"""What is mutated, how a sample is drawn, and which tests judge them, quickest killers first.

A mutant of a package is judged by that package's own tests (without those that test the checkers by planted bugs, and those
of the full tier), then, if it survives, by short simulations of whole clusters. Pure, but for reading the sources.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.mutation.mutator import Mutation, is_change, mutations

PACKAGES = ("storage", "consensus", "node")
SAMPLE = 220

FIRST: dict[str, list[str]] = {  # quick, and killers of many; then come all other test files of the package, then LAST
    "consensus": ["test_engine.py", "test_golden.py", "test_survivors.py", "test_scenarios.py"],
    "storage": ["test_journal_format.py", "test_survivors.py", "test_journal.py"],
    "node": [
        "test_state_machine_registry.py",
        "test_outbox.py",
        "test_persister.py",
        "test_read_barriers.py",
        "test_replica.py",
        "test_remote.py",
    ],
}
LAST: dict[str, list[str]] = {
    "consensus": [
        "test_chaos.py::test_three_voters[paxos-0]",
        "test_chaos.py::test_three_voters[raft-0]",
        "test_chaos.py::test_five_voters_and_a_learner",
        "test_chaos.py::test_a_very_lossy_network",
        "explore/test_explore.py::test_a_proposer_that_returns_is_safe_in_every_interleaving",
    ],
    "storage": ["test_recovery.py"],
    "node": [
        "test_transfer.py",
        "test_memory_bounds.py",
        "test_startup.py",
        "registrations/test_state_machine.py",
        "registrations/test_registration.py",
        "test_log_port.py",
    ],
}
LEFT_OUT = ("test_planted.py",)  # test the checkers, not the code
OWN_ALONE = ("node",)  # too many to run all for each mutant: besides those named above only the tests of its own file judge it
OTHER_NAMES: dict[str, list[str]] = {  # by file or folder: the tests that are made for it, but not named after it
    "node/api.py": ["fleet/api/test_routes.py"],
    "node/config_keys.py": ["node/test_config.py"],
    "node/http_server.py": ["admin/test_http_server.py"],
    "node/leader_tracker.py": ["node/test_terms.py"],
    "node/log_tail.py": ["node/test_catch_up.py"],
    "node/membership/": ["node/membership"],
    "node/origin_check.py": ["admin/test_http_server.py"],
    "node/pause_aware_clock.py": ["node/test_slow_disks.py"],
    "node/peers.py": ["node/test_mesh.py"],
    "node/remote/": ["node/test_remote_codec.py", "node/test_following.py", "node/test_answers.py"],
    "node/replica.py": ["node/test_terms.py", "node/test_attended.py", "node/test_step_failure.py"],
    "node/snapshots/": ["node/test_catch_up.py"],
    "node/startup.py": ["node/test_cluster_identity.py", "node/test_snapshot_fallback.py"],
}
SIMULATIONS: dict[str, list[tuple[int, str, float]]] = {  # seed, scenario, seconds of chaos
    "consensus": [(2, "elections", 10.0)],
    "storage": [(4, "disks", 15.0)],
    "node": [(2, "elections", 10.0)],
}


def sources(root: Path, packages: tuple[str, ...] = PACKAGES) -> dict[str, str]:
    """Every file of the packages, by its path in src/loggos."""
    base = root / "src" / "loggos"
    found = [path for package in packages for path in sorted((base / package).rglob("*.py"))]
    return {path.relative_to(base).as_posix(): path.read_text(encoding="utf-8") for path in found}


def sample(files: Mapping[str, str], total: int, seed: int) -> list[Mutation]:
    """Draw `total` lines that can be mutated, all with the same probability, and one mutation of each.

    The seed decides the sample, and a smaller sample is the beginning of a larger one.
    """
    lines: dict[tuple[str, int], list[Mutation]] = {}
    for file, source in files.items():
        for mutation in mutations(file, source):
            lines.setdefault((file, mutation.line), []).append(mutation)
    draw = random.Random(seed)
    picked: list[Mutation] = []
    for file, line in draw.sample(sorted(lines), len(lines)):
        if len(picked) == total:
            break
        candidates = draw.sample(lines[file, line], len(lines[file, line]))
        picked += [mutation for mutation in candidates if is_change(files[file], mutation)][:1]
    return picked


def module_of(file: str) -> str:
    """consensus/paxos/log.py -> loggos.consensus.paxos.log"""
    return "loggos." + file.removesuffix("/__init__.py").removesuffix(".py").replace("/", ".")


def tests(package: str, root: Path, own: tuple[str, ...] = ()) -> list[str]:
    """The tests that judge mutants of a package, in order; `own`: the names of those that are made for the file."""
    folder = root / "tests" / package
    present = [path.relative_to(folder).as_posix() for path in sorted(folder.rglob("test_*.py"))]
    first = [name for name in FIRST[package] if name in present]
    last = [name for name in LAST[package] if (folder / name.split("::")[0]).exists()]
    known = {*first, *[name.split("::")[0] for name in last], *LEFT_OUT}
    middle = [name for name in present if name not in known and (package not in OWN_ALONE or name.rpartition("/")[2] in own)]
    return [f"tests/{package}/{name}" for name in (*first, *middle, *last)]


def stages(file: str, root: Path) -> list[dict[str, Any]]:
    """The judges of a mutant of this file, in order. The tests that are made for the file or its folder come first."""
    package = file.split("/")[0]
    own = tuple(f"test_{name}.py" for name in (Path(file).stem, Path(file).parent.name))
    ordered = sorted(tests(package, root, own), key=lambda test: test.rpartition("/")[2] not in own)
    others = [f"tests/{name}" for start, names in OTHER_NAMES.items() if file.startswith(start) for name in names]
    runs = [{"pytest": [*names, "--tiers=quick,gate,slow"]} for names in (others, ordered) if names]
    return [*runs, *[{"sim": list(simulation)} for simulation in SIMULATIONS[package]]]
