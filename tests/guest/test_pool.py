"""The pooled address on a Debian 13 machine under systemd, with the PgBouncer that `loggos setup` installs."""

import pytest

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]

WORKER = """
[application]
name = "{name}"

[service.worker]
command = "sleep 3600"
code = false
healthy_after = "0s"
"""
SHOP = WORKER.format(name="shop") + 'uses = ["db"]\n\n[postgres.db]\npool = true\n'


def test_only_the_databases_clients_reach_a_pool_that_has_its_own_account(containers):
    laptop = containers.laptop
    (machine,) = containers.add(1)
    laptop.run("loggos setup root@a; mkdir shop other")
    laptop.path("shop/fleet.toml").write_text(SHOP)
    laptop.path("other/fleet.toml").write_text(WORKER.format(name="other"))
    laptop.run("loggos fleet apply shop; loggos fleet apply other")

    def url():
        variables = "for pid in $(pgrep -fx 'sleep 3600'); do tr '\\0' '\\n' < /proc/$pid/environ; done"
        return machine.until(f"{variables} | grep ^DATABASE_POOLED_URL=").strip().partition("=")[2]

    select = "-Atc \"SELECT current_setting('application_name')\" < /dev/null"
    assert "shop.worker pooled" in laptop.run(f"loggos fleet exec shop.worker -- psql '{url()}' {select}")
    assert "Connection refused" in laptop.attempt(f"loggos fleet exec other.worker -- psql '{url()}' {select}")[1]
    accounts = machine.run("ps -o uid= -C pgbouncer -C postgres -p \"$(pgrep -d, -fx 'sleep 3600')\"").split()
    assert len(set(accounts)) == 4 and "0" not in accounts
    assert machine.host in machine.run("ss -Htnp state established | grep pgbouncer")  # and not the relay's loopback address

    pid = machine.run("pgrep -x pgbouncer")
    machine.run("systemctl restart loggos")
    machine.run(f"psql '{url()}' {select}")
    laptop.until("loggos status")
    assert machine.run("pgrep -x pgbouncer") == pid
    machine.run(f"kill -9 {pid}")
    machine.run(f"psql '{url()}' {select}")

    machine.destroy()
    machine.boot()
    machine.until(f"psql '{url()}' {select}")
