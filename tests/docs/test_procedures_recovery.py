"""Recovery as in docs/operations.md, and docs/backup.md, on three nodes with data and a service."""

import re
import shutil

import pytest

from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.pages import printed
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.timeout(1800)]
PASSPHRASE = "in place of the one that a terminal is asked for"


def progress(machine):
    """Return the ballot and the operation that step 2 of the recovery compares."""
    output = machine.run(printed("loggos recover --data /var/lib/loggos"), code=1, answer="n")
    return [int(re.search(rf"{word} (\d+)", output)[1]) for word in ("ballot", "operation")]


def test_a_cluster_is_recovered_from_its_most_recent_node(site):
    a, b, c = site.set_up()
    for machine in site.nodes:
        machine.stop()
    a.run("rm -r /var/lib/loggos")
    other, chosen = sorted((b, c), key=progress)
    chosen.run(printed("loggos recover --data /var/lib/loggos") + " --yes")
    assert chosen.path("/var/lib/loggos/before-recovery-1").is_dir()
    other.run(printed("loggos recover --data /var/lib/loggos --rejoin --yes"))
    for machine in site.nodes:
        machine.start()
    site.await_voters(3)
    site.check()
    site.await_replicas()


def test_a_cluster_is_recovered_after_the_loss_of_two_machines(site):
    a, b, c = site.set_up()
    site.await_replicas()
    for machine in (a, b):
        machine.cut_power()
    c.stop()
    c.run(printed("loggos recover --data /var/lib/loggos") + " --yes")
    c.start(until=SERVES)
    site.nodes = [c]
    site.await_voters(1)
    site.check_service()
    for node in (1, 2):
        site.nodes.append(site.machine(10 + node))
        site.nodes[-1].start(*join_commands(c.run(printed("loggos members replace NODE", NODE=node))), until=SERVES)
    site.await_voters(3)
    site.laptop.run("loggos secure update-profile")
    site.check()
    site.await_replicas()


def test_a_secured_cluster_continues_on_one_machine(site):
    *_, c = site.set_up()
    site.await_replicas()
    for machine in (c, *site.nodes):
        machine.cut_power()
    c.run(printed("loggos recover --data /var/lib/loggos") + " --yes")
    c.start(until=SERVES)
    site.nodes = [c]
    site.await_voters(1)
    for node in (1, 2):
        site.laptop.run(f"loggos members remove {node} --reduce-replication")
    site.check()


def test_a_rejoin_on_every_node_is_undone(site):
    a, *_ = site.set_up_by_hand()
    for machine in reversed(site.nodes):
        machine.stop()
        machine.run(printed("loggos recover --data /var/lib/loggos --rejoin --yes"))
    for machine in site.nodes:
        machine.start()
    wait_for(lambda: 2 in [machine.server.poll() for machine in site.nodes], "a refusal to start empty")
    for machine in site.nodes:
        machine.cut_power()
    a.run("cd /var/lib/loggos/before-recovery-1; mv journal snapshots identity.json ..")
    a.run(printed("loggos recover --data /var/lib/loggos") + " --yes")
    for machine in site.nodes[1:]:
        machine.run(printed("loggos recover --data /var/lib/loggos --rejoin --yes"))
    for machine in site.nodes:
        machine.start()
    site.await_replicas()
    site.check()


def test_fixed_voters_are_recovered_with_fewer_machines_and_grow_again(site):
    a, b, c = site.set_up_by_hand()
    for machine in (a, c, b):
        machine.stop()
    b.run(printed("loggos recover --data /var/lib/loggos --voters 2 --yes"))
    b.run("sed -i '/^[13] = /d' /etc/loggos.toml")
    b.start()
    site.nodes = [b]
    site.laptop.variables["LOGGOS_CLUSTER"] = "10.0.0.2:2181"
    site.check()

    b.stop()
    b.run("loggos recover --data /var/lib/loggos --voters 1,2,3 --yes")
    site.configure(b, 2)
    for machine in (a, c):
        machine.run(printed("loggos recover --data /var/lib/loggos --rejoin --yes"))
    site.nodes = [a, b, c]
    for machine in site.nodes:
        machine.start()
    site.check()


def test_a_backup_is_restored_on_fresh_machines(site):
    a, *_ = site.set_up()
    laptop = site.laptop
    url = "/mnt/backups/orders"
    laptop.run("loggos user add alice; loggos grant alice coordination /greeting")
    a.variables["LOGGOS_BACKUP_PASSPHRASE"] = PASSPHRASE
    laptop.variables["LOGGOS_BACKUP_PASSPHRASE"] = PASSPHRASE
    a.run(printed("loggos backup URL", URL=url))
    site.check()
    assert "is complete" in laptop.run(printed("loggos backup /mnt/backups/orders"))
    laptop.run(printed("loggos backup prune /mnt/backups/orders --keep 7"))
    assert laptop.run(printed("loggos backup verify /mnt/backups/orders")).count(": intact") == 2
    laptop.run(printed("loggos backup prune URL --keep N", URL=url, N=1))
    (name,) = re.findall(r"(\S+): intact", laptop.run(printed("loggos backup verify URL", URL=url)))
    assert name in laptop.run(printed("loggos backup ls URL", URL=url))
    for machine in site.nodes:
        machine.cut_power()

    site.nodes = [site.machine(number) for number in (4, 5, 6)]
    first, *others = site.nodes
    first.variables["LOGGOS_BACKUP_PASSPHRASE"] = PASSPHRASE
    command = printed("loggos init --restore /mnt/backups/orders --install")
    assert printed("loggos init --restore URL", URL=url) in command
    for machine, join in zip(others, join_commands(first.start(command, until="loggos members ls")), strict=True):
        machine.start(join, until=SERVES)
    site.await_voters(3)
    site.take_profile(first)
    site.await_replicas()
    site.check()
    shutil.copy(first.path("/etc/loggos/secrets/ca.pem"), laptop.home)
    laptop.variables["LOGGOS_PROFILE"] = "alice.profile"
    laptop.run(printed("loggos secure update-profile --ca FILE --cluster HOST:PORT", FILE="ca.pem", HOST="10.0.0.4", PORT=8080))
    assert "hello" in laptop.run("loggos znode get /greeting")

    del laptop.variables["LOGGOS_PROFILE"]
    laptop.run(printed("loggos restore /mnt/backups/orders --data rehearsal --nodes 3 --rehearsal"))
    laptop.start(printed("loggos up --data rehearsal --nodes 3 --rehearsal") + " --secure", until="admin.profile")
    laptop.variables["LOGGOS_PROFILE"] = "rehearsal/admin.profile"
    site.await_replicas()
    site.rounds -= 1
    site.check_data()


@pytest.mark.full
def test_scheduled_backups_go_to_one_folder(site):
    a, b, _ = site.set_up()
    a.run("echo 'a long enough passphrase' > passphrase.txt")
    a.run(printed("loggos backup schedule /mnt/backups/orders --passphrase-file passphrase.txt"))
    assert re.search(r"nodes +1, 2, 3\n", b.run(printed("loggos backup schedule show")))
    b.run(printed("loggos backup schedule run --full"))
    b.run(printed("loggos backup schedule rm"))

    local = "/var/lib/backups"
    b.run(f"mkdir {local}")
    assert "nodes 2, 3:" in a.run(f"loggos backup schedule {local} --passphrase-file passphrase.txt 2>&1")
    assert re.search(r"nodes +1\n", b.run(printed("loggos backup schedule run")))
    b.run(f"rmdir {local}; loggos backup /mnt/backups/once --unencrypted")
    b.run(printed("loggos backup dismiss URL", URL="/mnt/backups/once"))


def test_a_backup_is_restored_on_fixed_voters(site):
    a, *_ = site.set_up_by_hand()
    for machine in site.nodes:
        machine.edit("/etc/loggos.toml", "[fleet]", "[security]\nanonymous_admin = true\n[fleet]")
        site.restart(machine)
    a.variables["LOGGOS_BACKUP_PASSPHRASE"] = PASSPHRASE
    site.laptop.variables["LOGGOS_BACKUP_PASSPHRASE"] = PASSPHRASE
    site.laptop.run(printed("loggos backup /mnt/backups/orders"))
    for machine in site.nodes:
        machine.cut_power()
        machine.run("rm -r /var/lib/loggos")
    command = printed("loggos restore /mnt/backups/orders --config /etc/loggos.toml")
    assert printed("loggos restore URL", URL="/mnt/backups/orders") in command
    a.run(command)
    for machine in site.nodes:
        machine.start()
    site.await_replicas()
    site.check()
    site.laptop.run(printed("loggos fs balance"))
    site.check_data()
