"""The problems of services, tasks and runners are caused for real, appear everywhere, and end with their remedies."""

import subprocess
from contextlib import contextmanager

import pytest

from tests.backups.test_restored_fleet import machine_at
from tests.cli.kit import LOGGOS, environment, loggos
from tests.fleet.running import running_fleet
from tests.operations.everywhere.harness import until_passes, watching
from tests.operations.everywhere.remedies import follow
from tests.operations.everywhere.test_backups import cluster_of
from tests.reserved_ports import reserved_base

pytestmark = [pytest.mark.full, pytest.mark.process]

SERVICES = """
[service.crashing]
command = "while test ! -e {outage}; do sleep 1; done; echo no database; exit 3"
[service.unready]
command = "python -m http.server --bind $LOGGOS_HOST --directory {site} $PORT"
ready = "/health"
[service.fixed]
command = "sleep 900"
port = {port}
"""
UPDATED = """
[service.updated]
command = "sleep 900"
"""
FAILING = """
[task.migrate]
command = "test ! -e {outage}"
[task.report]
command = "test ! -e {outage}"
cron = "*/15 * * * * *"
"""
STUCK = """
[task.unplaced]
command = "true"
constraints = ["disk = ssd"]
start_timeout = "10s"
[task.endless]
command = "sleep 900"
cron = "*/15 * * * * *"
"""


def apply(watch, folder, text, *flags):
    folder.mkdir(exist_ok=True)
    (folder / "fleet.toml").write_text(text)
    watch.cli("fleet", "apply", str(folder), *flags)


def test_services(tmp_path):
    outage = tmp_path / "outage"
    health = tmp_path / "health"
    health.touch()
    with running_fleet(1) as live, watching(live.cluster) as watch:
        apply(watch, tmp_path / "services", SERVICES.format(outage=outage, site=tmp_path, port=reserved_base(1)))
        apply(watch, tmp_path / "updated", UPDATED)

        apply(watch, tmp_path / "updated", UPDATED.replace("sleep", "$(echo slep)"), "--detach")  # `apply` refuses a plain typo
        outage.touch()
        health.unlink()
        watch.cli("fleet", "scale", "fixed", "2", "--detach")
        keys = ("service_crash_loop:crashing", "service_down:unready", "service_degraded:fixed", "rollout_failed:updated")
        crashing, unready, fixed, updated = watch.appears(*keys).values()

        assert "no database" in follow(watch, crashing, "fleet logs")
        outage.unlink()
        assert "GET /health" in unready["remedy"]
        health.touch()
        assert "run fewer replicas" in fixed["remedy"]
        watch.cli("fleet", "scale", "fixed", "1")
        assert "spelling" in updated["remedy"] and "files of revision 1" in updated["remedy"]
        apply(watch, tmp_path / "updated", UPDATED)
        watch.clears(*keys)


def test_tasks(tmp_path):
    outage = tmp_path / "outage"
    outage.touch()
    with running_fleet(1) as live, watching(live.cluster) as watch:
        apply(watch, tmp_path / "failing", FAILING.format(outage=outage), "--detach")
        apply(watch, tmp_path / "stuck", STUCK, "--detach")
        keys = ("task_failed:migrate", "schedule_failed:report", "task_stuck:unplaced", "task_stuck:endless")
        migrate, report, unplaced, endless = watch.appears(*keys).values()

        follow(watch, report, "fleet stop")
        outage.unlink()
        follow(watch, migrate, "fleet start")
        assert "Loosen `constraints`" in unplaced["remedy"]
        assert "`timeout`" in endless["remedy"]
        follow(watch, endless, "fleet stop")
        apply(watch, tmp_path / "stuck", STUCK.replace('"disk = ssd"', "").replace("sleep 900", "true"))
        watch.clears(*keys)


@contextmanager
def external_runner(machine):
    with subprocess.Popen([*LOGGOS, "runner", f"--directory={machine.runner_directory}"], env=environment()) as runner:
        try:
            yield runner
        finally:
            runner.terminate()


def test_a_runner_that_its_service_manager_does_not_restart(tmp_path):
    with machine_at(tmp_path / "machine") as machine:
        cluster = cluster_of(machine.start("init"))
        machine.kill()
        config = machine.files.config
        config.write_text(config.read_text().replace("[fleet]", '[fleet]\nrunner = "external"'))
        machine.start_again()
        until_passes(lambda: loggos("user", "ls", LOGGOS_PROFILE=cluster.profile))
        with external_runner(machine) as runner, watching(cluster) as watch:
            apply(watch, tmp_path / "updated", UPDATED)
            runner.kill()
            [found] = watch.appears("runner_down:1").values()
            assert "loggos-runner" in found["remedy"]
            with external_runner(machine):
                watch.clears("runner_down:1")
