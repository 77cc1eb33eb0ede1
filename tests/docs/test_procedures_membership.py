"""The procedures of docs/membership.md, on three secured nodes with data and a service."""

import re

import pytest

from tests.cli.kit import DEADLINE_S
from tests.docs.procedures.deployment import SERVES, join_commands, token_of
from tests.docs.procedures.pages import block, printed

pytestmark = [pytest.mark.full, pytest.mark.timeout(1800)]


def test_a_node_is_added_drained_removed_and_used_again(site):
    a, b, _ = site.set_up()
    laptop = site.laptop
    d = site.machine(4)
    (revoked,) = join_commands(a.run(printed("loggos members token")))
    a.run(printed("loggos members token --revoke-all"))
    assert "token" in d.run(revoked.replace(" --install", ""), code=3)
    d.start(*join_commands(b.run(printed("loggos members token"))), until=SERVES)
    site.nodes.append(d)
    has_its_share = printed("loggos members ls") + " | grep -E '^4 .* learner +up +[1-9]'"
    laptop.until(has_its_share)
    assert "10.0.0.4" in laptop.path("admin.profile").read_text()
    site.check()

    laptop.run(printed("loggos members drain 4"))
    laptop.run("loggos members ls | grep -E '^4 .* 0 +0 *$'")
    site.check_data()
    site.check_service(site.nodes[:3])
    laptop.run(printed("loggos members drain 4") + " --cancel")
    laptop.until(has_its_share)
    site.check()

    output = laptop.run(printed("loggos members remove 4"))
    assert block("membership.md", "members remove 4").splitlines()[-1] in output
    d.server.wait(DEADLINE_S)
    site.nodes.remove(d)
    site.check()

    d.run("rm -r /var/lib/loggos /etc/loggos")
    d.path("token").write_text(token_of(a.run("loggos members token")))
    d.start("loggos join 10.0.0.1:8080 --token-file token --no-vote --zone b", until=SERVES)
    site.nodes.append(d)
    laptop.until("loggos members ls | grep -E '10.0.0.4:2185 .* up +b '")
    site.check()


def test_a_running_machine_is_exchanged_and_the_cluster_shrinks(site):
    a, b, c = site.set_up()
    d = site.machine(4)
    d.start(*join_commands(a.run("loggos members token")), until=SERVES)
    site.laptop.until("loggos status", d.address)  # The profile does not list it.
    d.stop()
    site.laptop.run("loggos status", code=1)
    d.start(until=SERVES)
    site.laptop.until("loggos status")
    site.laptop.run("loggos members remove 1")
    site.nodes = [b, c, d]
    site.await_voters(3)
    site.check()
    for number in (2, 3):
        assert "--reduce-replication" in site.laptop.run(f"loggos members remove {number}", code=1)
        site.laptop.run(f"loggos members remove {number} --reduce-replication")
        del site.nodes[0]
        site.check()


def test_lost_data_and_a_lost_machine_are_replaced(site):
    a, b, c = site.set_up()
    for machine in (a, b):
        machine.cut_power()
        machine.run("rm -r /var/lib/loggos")
        machine.start(until=SERVES)
        site.await_voters(3)
        site.check()
        site.await_replicas()

    c.cut_power()
    a.until("loggos members ls | grep -E '^3 .* down'")
    d = site.machine(4)
    d.start(*join_commands(a.run(printed("loggos members replace NODE", NODE=3))), until=SERVES)
    site.nodes = [a, b, d]
    site.await_voters(3)
    assert re.search(r"^3 +10.0.0.4:2185", site.laptop.run("loggos members ls"), re.M)
    site.check()
    site.await_replicas()


def test_the_loss_of_a_last_copy_is_accepted(site):
    a, b, c = site.set_up()
    laptop = site.laptop
    site.add_extra("streams")
    laptop.run("loggos topic create single --partitions 3 --replication 1")
    send = "for key in a b c d e f g h; do loggos topic send single --key $key --value 1; done"
    laptop.run(send)
    c.cut_power()
    a.until("loggos members ls | grep -E '^3 .* down'")
    replace = printed("loggos members replace NODE", NODE=3)
    assert "--accept-loss" in a.run(replace, code=1)
    site.nodes[2] = site.machine(4)
    site.nodes[2].start(*join_commands(a.run(f"{replace} --accept-loss")), until=SERVES)
    site.await_voters(3)
    laptop.run(printed("loggos secure update-profile"))
    site.check()
    laptop.run(send)

    b.cut_power()
    b.run("rm -r /var/lib/loggos")
    b.start(until=SERVES)
    site.await_voters(3)
    laptop.until("loggos status --json", "partitions_offline", code=1)
    laptop.run(printed("loggos topic alter") + " single --set unclean.leader.election.enable=true")
    site.check()
    laptop.run(send)


def test_nodes_move_to_other_addresses(site):
    def check(machine):
        site.laptop.until("loggos members ls", f"{machine.address}:2185")
        site.await_voters(3)
        site.laptop.run(printed("loggos secure update-profile"))
        site.check()

    a, b, c = site.set_up()
    a.set_address("10.0.0.11")
    check(a)

    b.stop()
    b.run("ip address add 10.0.0.12/24 dev eth0")
    b.address = "10.0.0.12"
    b.start(printed("sudo loggos join ANY-NODE --advertise ADDRESS --install", ANY_NODE=a.address, ADDRESS=b.address), SERVES)
    check(b)

    c.stop()
    c.run("ip address add 10.0.0.13/24 dev eth0")
    c.edit("/etc/loggos/node.toml", 'address = "10.0.0.3', 'address = "10.0.0.13')
    c.address = "10.0.0.13"
    c.start(until=SERVES)
    check(c)


@pytest.mark.parametrize("are_running", [True, False])
def test_all_nodes_move_at_once(site, are_running):
    a, b, c = site.set_up()
    for number, machine in enumerate(site.nodes, 21):
        if not are_running:
            machine.cut_power()
        machine.set_address(f"10.0.0.{number}")
    if not are_running:
        b.start()
    for machine in (a, c):
        (machine.run if are_running else machine.start)(printed("sudo loggos join ITS-ADDRESS", ITS_ADDRESS=b.address))
    site.await_voters(3)
    site.laptop.run(printed("loggos secure update-profile") + f" --cluster {b.address}:8080")
    site.check()
