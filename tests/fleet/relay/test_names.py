"""The agent asks its runner for the names of a container's services."""

import asyncio
from types import SimpleNamespace

from loggos.fleet.agent.config import FleetConfig
from loggos.fleet.relay.addresses import Addresses
from loggos.fleet.runner.interface import Launch
from loggos.fleet.state.table_rows import Task, TaskState
from tests.fleet.isolation.test_permissions import IMAGE, member, tables_with


def test_a_container_keeps_the_name_and_the_stable_port_of_a_service_that_is_removed():
    web = member("shop.web", image=IMAGE)
    tables = tables_with(web, member("shop.api"))
    task = Task(1, "shop.web", 1, 1, TaskState.RUNNING, node=1)
    tables.tasks.put(task)
    calls = []

    async def relay(services, names):
        calls.append(({name: each["ports"] for name, each in services.items()}, names))
        return {"shop.web": {"": 12_000}, "shop.api": {"": 12_001}}

    env = SimpleNamespace(spawner=SimpleNamespace(spawn=lambda loop, _: loop.close()))
    agent = SimpleNamespace(env=env, machine=tables, config=SimpleNamespace(id=1), section=FleetConfig())
    addresses = Addresses(agent, SimpleNamespace(relay=relay), None, lambda _: None)
    launch = Launch(1, "shop.web", (), 1, 1, 1, 1)
    asyncio.run(addresses.provide(task, web, launch))
    tables.workloads.drop("shop.api")
    asyncio.run(addresses.provide(task, web, launch))
    names = {1: {"web": ("shop.web", ""), "api": ("shop.api", "")}}
    assert calls[-1] == ({"shop.web": {"": 12_000}, "shop.api": {"": 12_001}}, names)
