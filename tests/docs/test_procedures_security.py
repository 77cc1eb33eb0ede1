"""The procedures of docs/guides/security.md, on three nodes with data and a service."""

import re
import shutil

import pytest

from loggos.fleet.runner import landlock
from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.pages import block, printed, section
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.timeout(1800)]

PAGE = "guides/security.md"
GREET = "loggos znode get /greeting"
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
CLIENT_PORTS = (2181, 9092, 9870, 8080, 8090, 2188)


def may(machine, user, command):
    return machine.attempt(f"LOGGOS_PROFILE={user}.profile {command}")[0] == 0


def test_security_is_tried_on_one_machine(site):
    laptop = site.laptop
    site.add_extra("streams")
    laptop.start(printed("loggos up --secure"), until="admin.profile")
    commands = [
        printed("export LOGGOS_PROFILE=loggos-data/admin.profile"),
        printed("loggos user add alice"),
        printed("loggos grant alice streams orders"),
        printed("echo hello | loggos topic send orders-eu --profile alice.profile"),
    ]
    assert set(laptop.run("\n".join(commands)).splitlines()) >= set(re.findall(r"^[^$].*", block(PAGE, "up --secure"), re.M))


def test_users_get_and_lose_their_grants(site):
    site.set_up()
    laptop = site.laptop
    site.add_extra("streams")
    laptop.run("loggos znode create /billing; loggos fs mkdir /data; loggos topic create orders")
    laptop.run(printed("loggos user add alice --role analysts"))
    laptop.path("fleet.toml").write_text('[task.shop-report]\ncommand = "true"\ncode = false\n')
    grants = {
        printed("loggos grant alice coordination /billing"): "loggos znode get /billing",
        printed("loggos grant role:analysts files /data --op read"): "loggos fs ls /data",
        printed("loggos grant role:analysts streams orders --op read"): "loggos topic show orders",
        printed("loggos grant alice fleet shop- --op …", etc="submit"): "loggos fleet apply",
        "loggos grant alice fleet shop- --op logs": "loggos fleet logs shop-report",
    }
    for grant, use in grants.items():
        assert not may(laptop, "alice", use)
        laptop.run(grant)
        laptop.until(f"{use} --profile alice.profile")
    assert not may(laptop, "alice", "loggos topic send orders --value 1")
    laptop.run(printed("loggos revoke alice coordination /billing"))
    wait_for(lambda: not may(laptop, "alice", "loggos znode get /billing"))
    assert "/billing" not in laptop.run(printed("loggos grants"))
    laptop.run(printed("loggos user set-roles alice --role analysts --role billing"))
    assert re.search("alice.*analysts.*billing", laptop.run(printed("loggos user ls")))

    for cell in re.findall(r"^\| \w+ \| (`.*?) \|", section(PAGE, "Stock clients"), re.M):
        for client in re.findall(r"`([\w-]+)`", cell):
            laptop.run(printed("loggos client-config CLIENT", CLIENT=client) + f" --profile alice.profile > {client}.txt")
    laptop.run(printed("loggos grant alice files /photos"))
    settings = laptop.run(printed("loggos client-config boto3") + " --profile alice.profile")
    key_id = re.search(r"LGAK\w+", laptop.run(printed("loggos access-key create")))[0]
    laptop.run(printed("loggos access-key revoke ID", ID=key_id))
    assert re.findall(r"LGAK\w+", laptop.run(printed("loggos access-key ls"))) == re.findall(r"LGAK\w+", settings)
    listing = "curl -fsS --config curl.txt 'https://10.0.0.2:9870/webhdfs/v1/data?op=LISTSTATUS'"
    laptop.run(listing)
    laptop.run(printed("loggos user rm alice"))
    laptop.until(listing, "401", code=22)
    site.check()


def test_secrets_are_rotated(site):
    _, b, _ = site.set_up()
    laptop = site.laptop
    laptop.run("loggos user add alice --role greeters; cp alice.profile old.profile")
    valid = lambda: [user for user in ("old", "alice") if may(laptop, user, GREET)]
    laptop.run(printed("loggos user rotate alice"))
    wait_for(lambda: valid() == ["alice"])
    laptop.run("cp alice.profile old.profile")
    laptop.run(printed("loggos user rotate alice --keep-old"))
    wait_for(lambda: valid() == ["old", "alice"])
    laptop.run(printed("loggos user rotate alice --finish"))
    wait_for(lambda: valid() == ["alice"])

    place = {"DIR": "/etc/loggos/secrets", "HOST": b.address, "PORT": 8080}
    b.run(printed("loggos user rotate admin --secrets DIR --cluster HOST:PORT", **place))
    wait_for(lambda: not may(laptop, "admin", GREET))
    shutil.copy(b.path("admin.profile"), laptop.home)
    site.check()


def test_the_ca_is_rotated(site):
    a, *_ = site.set_up()
    laptop = site.laptop
    laptop.run("loggos user add alice --role greeters; echo sesame | loggos secret set word")
    a.run(printed("loggos secure rotate-ca"))
    laptop.run(printed("loggos secure update-profile"))
    site.check()
    a.run(printed("loggos secure rotate-ca --finish"))
    site.check()
    assert "key missing" not in laptop.run(printed("loggos secret ls"))

    assert not may(laptop, "alice", GREET)
    shutil.copy(a.path("/etc/loggos/secrets/ca.pem"), laptop.home)
    assert may(
        laptop, "alice", printed("loggos secure update-profile --ca ca.pem --cluster HOST:PORT", HOST=a.address, PORT=8080)
    )
    assert may(laptop, "alice", GREET)
    for machine in site.nodes:
        site.restart(machine)
    site.check()


def test_clients_get_the_operators_certificate_and_its_renewal(site):
    def connects(ca, name, port):
        request = f"curl -sv -m 5 --cacert {ca} --resolve {name}:{port}:10.0.0.1 https://{name}:{port}/live"
        laptop.until(f"{request} 2>&1 | grep '^> GET'")

    def issue(name):
        names = ",".join([f"DNS:{name}", *(f"IP:{machine.address}" for machine in site.nodes)])
        leaf = f"-subj /CN={name} -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
        laptop.run(f"{NEW_CERTIFICATE} {leaf} -CA /mnt/ca.pem -CAkey ca.key -keyout /mnt/key.pem -out /mnt/certificate.pem")
        for machine in site.nodes:
            machine.run("mkdir -p /etc/own; cp -p /mnt/*.pem /etc/own; cd /etc/own; cat certificate.pem key.pem > both.pem")

    a, *_ = site.set_up()
    laptop = site.laptop
    a.edit("/etc/loggos/node.toml", "[security]", '[security]\nnames = ["balancer.test"]')
    site.restart(a)
    shutil.copy(a.path("/etc/loggos/secrets/ca.pem"), laptop.home)
    for port in CLIENT_PORTS:
        connects("ca.pem", "balancer.test", port)

    laptop.run(f"{NEW_CERTIFICATE} -subj /CN=Operator -addext keyUsage=keyCertSign -keyout ca.key -out /mnt/ca.pem")
    issue("first.test")
    keys = "".join(f'\n{key} = "/etc/own/{key}.pem"' for key in ("certificate", "key", "ca"))
    for machine in site.nodes:
        machine.edit("/etc/loggos/node.toml", "[security]", "[security]" + keys)
        if machine is site.nodes[2]:
            machine.edit("/etc/loggos/node.toml", 'certificate.pem"\nkey = "/etc/own/key', "both")
        site.restart(machine)
    laptop.run(printed("loggos secure update-profile"))
    site.check()
    for name in ("first.test", "renewed.test"):
        issue(name)
        for port in CLIENT_PORTS:
            connects("/mnt/ca.pem", name, port)
    if landlock.is_available():
        for node, file in ((1, "key"), (3, "both")):
            command = printed("loggos run") + f" --constraint 'node = {node}' -- wc /etc/own/{file}.pem"
            assert "Permission denied" in laptop.run(command, code=1)
    site.check()


def test_a_running_cluster_is_secured_step_by_step(site):
    a, b, c = site.set_up_by_hand()
    laptop = site.laptop
    a.run(printed("loggos secure init /etc/loggos/secrets"))
    for machine in (b, c):
        shutil.copytree(a.path("/etc/loggos/secrets"), machine.path("/etc/loggos/secrets"))
    for machine in site.nodes:
        machine.edit("/etc/loggos.toml", "[fleet]", block(PAGE, "[security]") + "[fleet]")
        site.restart(machine)
        site.check()

    a.run(printed("loggos user add admin --role admin --secrets /etc/loggos/secrets --cluster HOST:8080", HOST=a.address))
    shutil.copy(a.path("admin.profile"), laptop.home)
    del laptop.variables["LOGGOS_CLUSTER"]
    laptop.variables["LOGGOS_PROFILE"] = "admin.profile"
    site.grant_to_service()
    assert laptop.run(printed("loggos secure status")).count("mixed") == 3
    site.check()

    laptop.run(printed("loggos secure enforce"))
    assert b.attempt(f"{GREET} --cluster 10.0.0.1:2181")[0] != 0
    site.check()
    for machine in site.nodes:
        machine.edit("/etc/loggos.toml", '"mixed"', '"enforced"')
        machine.edit("/etc/loggos.toml", "insecure = true", "")
        site.restart(machine)
    laptop.run(printed("loggos fs chown") + " -R alice /rounds")
    assert "alice" in laptop.run("loggos fs ls /rounds")
    site.nodes.append(site.machine(4))
    site.nodes[-1].start(*join_commands(laptop.run("loggos members token")), until=SERVES)
    site.check()
