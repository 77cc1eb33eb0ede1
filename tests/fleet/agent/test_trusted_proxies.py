"""The variables that name the trusted proxies. tests/docs/test_networks.py runs servers with them."""

import asyncio
from ipaddress import ip_address
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.fleet.agent.trusted_proxies import LOOKUP_AGE_S, TrustedProxies, needs_list, trust_variables
from loggos.fleet.fleet_file.workload import default_spec
from loggos.fleet.runner.containers import with_image_variables
from loggos.fleet.specs.workloads import Image, SecretRef

NAME = "FORWARDED_ALLOW_IPS"
WEB = replace(default_spec("web"), routes=("web.test",))
PROXIES = ("10.0.0.1", "fd00::2", "172.16.0.0/12", "10.9.0.0/31")


def test_gunicorn_gets_only_addresses_and_uvicorn_also_large_networks():
    variables = trust_variables(WEB, PROXIES)
    assert variables[NAME] == "10.0.0.1,fd00::2,::ffff:10.0.0.1,10.9.0.0,10.9.0.1"
    assert all(map(ip_address, variables[NAME].split(",")))
    assert variables[f"UVICORN_{NAME}"] == f"{variables[NAME]},172.16.0.0/12"
    assert variables["LOGGOS_TRUSTED_PROXIES"] == ",".join(PROXIES)


@pytest.mark.parametrize(
    "own",
    [{"environment": ((NAME, "*"),)}, {"secrets": (SecretRef("ips", variable=NAME),)}, {"command": ("env", f"{NAME}=*", "web")}],
)
def test_a_workloads_own_list_wins(own):
    assert list(trust_variables(replace(WEB, **own), PROXIES)) == ["LOGGOS_TRUSTED_PROXIES"]
    assert not needs_list(replace(WEB, **own))


def test_only_an_http_route_needs_the_list():
    assert [needs_list(replace(WEB, routes=routes)) for routes in ((), ("tcp:25",), WEB.routes)] == [False, False, True]


def test_an_images_own_list_wins():
    variables = trust_variables(replace(WEB, image=Image("web.tar", "0" * 64)), PROXIES)
    assert with_image_variables({}, variables) == trust_variables(WEB, PROXIES)
    assert with_image_variables({NAME: "*"}, variables) == {NAME: "*", "LOGGOS_TRUSTED_PROXIES": ",".join(PROXIES)}
    assert with_image_variables({NAME: "*"}, {NAME: "10.0.0.9"}) == {NAME: "10.0.0.9"}


def test_a_nodes_name_keeps_its_address_while_it_does_not_resolve():
    answers = [["10.0.0.2"], None, ["10.0.0.3"]]

    async def resolve(host):
        if (answer := answers.pop(0)) is None:
            raise OSError("no name server")
        return answer

    clock = SimpleNamespace(monotonic=iter([0, LOOKUP_AGE_S, 2 * LOOKUP_AGE_S]).__next__)
    agent = SimpleNamespace(
        config=SimpleNamespace(host="0.0.0.0", own_address=("fd00:0::1", 2185)),
        machine=SimpleNamespace(nodes=[SimpleNamespace(offer=SimpleNamespace(host="b.test"))], workloads={}),
        env=SimpleNamespace(clock=clock, network=SimpleNamespace(resolve=resolve)),
    )
    proxies = TrustedProxies(agent)
    for address in ("10.0.0.2", "10.0.0.2", "10.0.0.3"):
        assert asyncio.run(proxies.find()) == (address, "127.0.0.1", "::1", "fd00::1")
