"""The problems of backups and restores are caused for real, appear everywhere, and end with their remedies."""

import re
import shutil
import subprocess
import time
from types import SimpleNamespace

import pytest

from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.backups.scheduled.test_schedule import damage
from tests.backups.test_restored_fleet import PASSPHRASE, machine_at
from tests.cli.kit import LOGGOS, environment, loggos
from tests.console.consoles import fetch, running_console, token_of
from tests.operations.everywhere.harness import Watch, watching
from tests.operations.everywhere.remedies import follow
from tests.operations.receivers import Webhook
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process]


def cluster_of(*started):
    """What `watching` needs, from the JSON lines of `init` and `join`."""
    nodes = [each | {"console": f"https://{each['console']}"} for each in started]
    return SimpleNamespace(nodes=nodes, profile=started[0]["profile"])


def kill_a_backup(cluster, folder):
    """Return the lock files that it leaves, which are none if it has finished first."""
    command = [*LOGGOS, "backup", str(folder), "--unencrypted"]
    with subprocess.Popen(command, env=environment(LOGGOS_PROFILE=cluster.profile)) as backup:
        while backup.poll() is None and not any(folder.glob("locks/backup-*")):
            time.sleep(0.001)
        backup.kill()
    return list(folder.glob("locks/backup-*"))


def test_scheduled_backups(tmp_path):
    unmounted, damaged, locked = (tmp_path / name for name in ("unmounted", "damaged", "locked"))
    with start_cluster(1, files=True, secure=True) as cluster, watching(cluster) as watch:
        watch.hold_alerts()
        watch.cli("fs", "put", __file__, "/file")
        watch.cli("backup", "schedule", str(unmounted), "--unencrypted", "--every", "1m", "--keep", "0")
        unmounted.rename(tmp_path / "disk")
        watch.cli("backup", "schedule", str(locked), "--unencrypted", "--every", "1d", "--keep", "1")
        (lock,) = wait_for(lambda: kill_a_backup(cluster, locked))
        watch.cli("backup", "schedule", "run", str(locked), check=False)
        watch.cli("backup", "schedule", str(damaged), "--unencrypted", "--every", "1d", "--verify-every", "0")
        damage(damaged)
        watch.cli("backup", "schedule", "run", str(damaged), check=False)
        keys = (f"backup_failed:{unmounted}", f"backup_verify_failed:{damaged}", f"backup_prune_failed:{locked}")
        found = watch.appears(*keys, f"backup_overdue:{unmounted}")

        assert "not mounted" in found[keys[0]]["cause"]
        (tmp_path / "disk").rename(unmounted)
        assert "delete locks/backup-*" in found[keys[2]]["cause"]
        lock.unlink()
        for key in keys:
            follow(watch, found[key], "backup schedule run")
        watch.clears(*found)


def test_backups_by_hand(tmp_path):
    folder = tmp_path / "the backups"
    mistyped = tmp_path / "a file"
    mistyped.touch()
    with start_cluster(1, files=True, secure=True) as cluster, watching(cluster) as watch:
        watch.cli("fs", "put", __file__, "/file")
        watch.cli("backup", str(folder), "--unencrypted")
        shutil.rmtree(folder / "objects")
        watch.cli("backup", "verify", str(folder), check=False)
        watch.cli("backup", "prune", str(folder), "--keep", "1", check=False)
        watch.cli("backup", str(mistyped), "--unencrypted", check=False)
        keys = (f"backup_failed:{mistyped}", f"backup_verify_failed:{folder}", f"backup_prune_failed:{folder}")
        failed, unverified, unpruned = watch.appears(*keys).values()

        follow(watch, failed, "backup dismiss")
        follow(watch, unverified, "backup create", "--unencrypted")
        assert "delete backups/NAME.json" in unverified["remedy"]  # a later backup has another state, and cannot repair this one
        min((folder / "backups").iterdir()).unlink()
        follow(watch, unverified, "backup verify")
        follow(watch, unpruned, "backup prune", "--keep", "1")
        watch.clears(*keys)


def test_a_restore_without_the_key_of_the_secrets(tmp_path):
    folder = str(tmp_path / "backups")
    with Webhook() as former, machine_at(tmp_path / "old") as old, machine_at(tmp_path / "restored") as restored:
        settings = [
            ("secret", "set", "database"),
            ("alert", "add", former.url, "--name", "former"),
            ("alert", "heartbeat", former.url),
            ("backup", "schedule", folder, "--unencrypted", "--every", "1d"),
        ]
        profile = old.start("init")["profile"]
        for words in settings:
            loggos(*words, stdin=b"value", LOGGOS_PROFILE=profile)
        old.kill()
        with watching(cluster_of(restored.start("init", "--restore", folder, "--without-secrets"))) as watch:
            found = watch.appears("secret_key_missing:1", "alert_undeliverable:former", f"backup_verify_failed:{folder}")
            assert "key missing" in follow(watch, found["secret_key_missing:1"], "secret ls")
            assert re.search("heartbeat: .*key missing", watch.cli("alert", "ls").stdout)
            assert "The heartbeat is not sent" in fetch(watch.console + "/alerts", watch._token).text
            for words in settings:
                watch.cli(*words, input="value")
            watch.clears(*found)


def test_a_rehearsal_is_shown_everywhere_and_sends_nothing(tmp_path):
    folder = str(tmp_path / "backups")
    with machine_at(tmp_path / "old") as old, watching(cluster_of(old.start("init"))) as production:
        hook, mail = production.hook, production.mail
        production.cli("alert", "heartbeat", hook.url, "--every", "10s")
        loggos("backup", folder, LOGGOS_PROFILE=production.cluster.profile, **PASSPHRASE)
        old.kill()
        with machine_at(tmp_path / "rehearsal") as machine:
            sent = len(hook.received)
            cluster = cluster_of(machine.start("init", "--restore", folder, "--rehearsal", **PASSPHRASE))
            with running_console(cluster) as console:
                watch = Watch(cluster, console, hook, mail)
                found = wait_for(lambda: watch.listed().get("rehearsal"))
                assert found["what"] in watch.cli("status").stdout
                assert found["what"] in fetch(console + "/", token_of(console, load_profile(cluster.profile))).text
                assert re.search(r'loggos_problems{kind="rehearsal",.*} 1', watch.get("/metrics"))
                assert "rehearsal" in watch.cli("alert", "test", check=False).stderr
            assert len(hook.received) == sent and not mail.matching("rehearsal")
            assert "monitor started" not in (machine.files.data / "node.log").read_text()
        assert "without --rehearsal" in found["remedy"]
        with machine_at(tmp_path / "restored") as machine:
            profile = machine.start("init", "--restore", folder, **PASSPHRASE)["profile"]
            hook.wait_for(start=sent)
            assert b"is a rehearsal" not in loggos("status", LOGGOS_PROFILE=profile).stdout
