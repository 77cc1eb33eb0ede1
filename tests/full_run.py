"""Runs what CI leaves out, as independent jobs of at most 45 minutes each on two cores. No job runs a gate."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time

import dev

from tests import costs
from tests.changes import GUESTS, ROOT, all_test_files
from tests.scale import SCALE_VARIABLE

JOB_MAX_S = 45 * 60
SEEDS, MUTANTS = 30, 120  # at scale 1
CORES = os.cpu_count() or 1
ALONE = ("tests/fleet/scarcity/", "tests/fleet/test_busy_machine")  # they exhaust the whole machine
# The jobs of each tier, with the prefixes of their files below tests/. The longest matching prefix applies.
JOBS = {
    "slow": {
        "slow-platform": (
            *("fleet/", "cli/fleet/", "deployment/", "capacity/", "operations/"),
            *("keys/", "security/", "docs/", "console/", "guest/"),
        ),
        "slow-data": ("databases/", "backups/"),
        "slow-services": ("",),
    },
    "full": {
        "consensus": ("consensus/", "node/", "storage/", "mutation/"),
        "simulator": ("sim/", "tickets/"),
        "chaos": ("chaos/",),
        "upgrades": ("chaos/test_released", "chaos/test_old_node", "chaos/test_upgrade", "release/"),
        "clients": ("client/", "cli/", "testing/"),
        "interop": ("interop/", "analytics/decoding/formats/"),
        "streams": ("streams/",),
        "data": ("files/", "jobs/", "analytics/"),
        "fleet": ("fleet/", "cli/fleet/", "capacity/", "deployment/"),
        "redis": ("databases/redis/",),
        "isolation": ("fleet/isolation/",),
        "fleet-simulator": ("fleet/simulation/", "fleet/machine/", "fleet/controller/"),
        "scarcity": ("fleet/scarcity/",),
        "databases": ("databases/postgres/",),
        "failovers": ("databases/postgres/test_failovers",),
        "busy-machine": ("fleet/test_busy_machine",),
        "recoveries": (
            "databases/postgres/test_recovery",
            "databases/postgres/test_drill",
            "databases/postgres/test_base_backups",
        ),
        "interruptions": ("backups/offsite/test_interruptions",),
        "operations": ("operations/", "backups/offsite/", "backups/restore/", "backups/partial_restore/"),
        "backups": ("backups/", "server/from_zookeeper/", "server/erasure/"),
        "procedures": ("docs/",),
        "members": ("operations/members/", "security/"),
        "console": ("console/",),
        "guests": ("guest/",),
        "guests-lifecycle": ("guest/test_one_machine", "guest/test_three_machines"),
        "guests-firewall": ("guest/test_firewall",),
        "guests-tutorial": ("guest/test_postgres",),
        "guests-setup": ("guest/test_ssh_setup", "guest/test_bare"),
        "guests-packages": ("guest/test_ssh_packages", "guest/test_pool"),
        "guests-upgrade": ("guest/test_ssh_upgrade",),
        "others": ("",),
    },
}


def files_of(tier: str) -> dict[str, list[str]]:
    """The test files of each job of a tier."""
    owners = {f"tests/{prefix}": job for job, prefixes in JOBS[tier].items() for prefix in prefixes}
    files: dict[str, list[str]] = {job: [] for job in JOBS[tier]}
    for file in all_test_files():
        files[owners[max(filter(file.startswith, owners), key=len)]].append(file)
    return files


def pytest_command(tier: str, files: list[str]) -> list[str]:
    are_guests = all(file.startswith(GUESTS) for file in files)
    spread = ["-n", str(min(CORES, 2)), "--dist", "worksteal"] if are_guests else []  # a guest needs a core, and up to 4 GB
    if all(file.startswith(ALONE) for file in files):
        spread = ["-n0"]
    return dev.pytest(dev.Venv(), "-q", "--hypothesis-profile=full", *dev.test_arguments(tier, [*spread, *files], CORES))


def commands(scale: int) -> dict[str, list[str]]:
    """The command of each job."""
    venv = dev.Venv()
    seeds = dev.loggos(venv, "sim", "--seeds", f"0..{SEEDS * scale - 1}")
    return {
        **{job: pytest_command(tier, files) for tier in JOBS for job, files in files_of(tier).items()},
        "properties": [*pytest_command("quick", ["tests"]), "-m", "hypothesis"],  # with more examples than CI draws
        "seeds": seeds,
        "raft-seeds": [*seeds, "--consensus", "raft"],
        "lowest": [venv.python, "-m", "tests.release.installed", "lowest"],
        "newest": [venv.python, "-m", "tests.release.installed", "newest"],
        "mutation": [venv.python, "-m", "tests.mutation.run", "--sample", str(MUTANTS * scale), "--jobs", str(CORES)],
    }


def unmeasured_commands(recorded: costs.Costs) -> dict[str, list[str]]:
    """The command of each job of the full tier that has unmeasured files, for only those files."""
    unmeasured = set(costs.unmeasured(recorded, "full"))
    left = {job: sorted(unmeasured.intersection(files)) for job, files in files_of("full").items()}
    return {job: pytest_command("full", files) for job, files in left.items() if files}


def run(jobs: dict[str, list[str]], scale: int) -> int:
    """Run the jobs in turn, also after a failure, and return the exit code."""
    rows, failed = [], []
    for name, command in jobs.items():
        dev.print_status(f"\n== {name}")
        started = time.monotonic()
        with subprocess.Popen(command, cwd=ROOT, env={**os.environ, SCALE_VARIABLE: str(scale)}) as process:
            try:
                code = process.wait()
            except KeyboardInterrupt:
                process.wait()  # Ctrl-C reached it too, and it needs time to stop its servers
                return 130
        failed += [name] if code else []
        rows.append(f"  {name:<18} {'FAILED' if code else 'passed'} in {(time.monotonic() - started) / 60:.1f} min")
    dev.print_status("\n" + "\n".join(rows))
    if failed:
        dev.print_status(f"To repeat what failed: python3 dev.py test-full --scale {scale} {' '.join(failed)}")
    return 1 if failed else 0


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 dev.py test-full", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="JOB", help="run only these jobs [default: all, which takes hours]")
    parser.add_argument("--list", action="store_true", help="print the names of the jobs as JSON")
    parser.add_argument("--scale", type=int, default=1, metavar="N", help="make the long searches N times as large")
    parser.add_argument("--record-costs", action="store_true", help="write the times of each file into tests/costs.txt")
    parser.add_argument("--unmeasured", action="store_true", help="with --record-costs, run only the files that have no cost")
    options = parser.parse_intermixed_args(arguments)
    if options.unmeasured and not options.record_costs:
        parser.error("--unmeasured applies only to --record-costs; add that option")
    if options.scale < 1 or (options.record_costs and options.scale > 1):
        parser.error("--scale must be at least 1, and exactly 1 with --record-costs")
    jobs = commands(options.scale)
    if unknown := [name for name in options.names if name not in jobs]:
        parser.error(f"{unknown[0]} is not a job; the jobs are {', '.join(jobs)}")
    if options.unmeasured:
        jobs = unmeasured_commands(costs.load())
    if options.list:
        print(json.dumps(list(jobs)))
        return 0
    flags = ["--resume", "--record-costs"] if options.record_costs else ["--resume"]
    jobs |= {job: [*jobs[job], *flags] for tier in JOBS for job in JOBS[tier] if job in jobs}
    return run({name: jobs[name] for name in options.names or jobs if name in jobs}, options.scale)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
