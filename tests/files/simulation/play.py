"""Stories on virtual time: `@story(nodes=4) async def test_…(play)` runs as a client of a simulated cluster without faults."""

import asyncio
import random

from msgspec.structs import replace

from loggos.app.build import Components
from loggos.files.blocks import extents
from loggos.files.namespace import paths
from loggos.node.config import SecurityConfig
from loggos.node.registrations.data_directory import DATA_PROCESS
from loggos.node.registrations.state_machine import Location
from loggos.node.startup import MemberComponents
from loggos.sim.environment.hosts import SimEnvironment
from loggos.sim.scenarios.recorder import LogRecorder
from tests.files.simulation.disks import Disks
from tests.files.simulation.kit import SECTION, Client, FilesCluster, SmallFiles, files_machine


def data(size, seed=0):
    return random.Random(size + seed).randbytes(size)


class Play(Client):
    """Requests go to node 1, whose cluster must stay up."""

    def __init__(self, ports, cluster):
        super().__init__(ports, cluster)
        self.disks = Disks(self)

    @property
    def machine(self):
        return files_machine(self.cluster.nodes["n1"])

    def host(self, node):
        return self.cluster.hosts[node - 1]

    def process(self, node):
        return self.host(node).children[DATA_PROCESS]

    def blocks(self, path):
        file = self.machine.tree.resolve(paths.split(path)).node
        return [self.machine.blocks.all[number] for number, _, _ in extents.unpack(file.extents)]

    async def until(self, condition, within_s=60):
        async with asyncio.timeout(within_s):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async def do(self, *request, **parameters):
        answer = await self.request(*request, **parameters)
        assert answer.is_done, answer
        return answer

    async def put(self, path, content, **parameters):
        await self.do("PUT", path, "CREATE", content, **parameters)

    async def get(self, path, **parameters):
        return (await self.do("GET", path, "OPEN", **parameters)).body

    async def nodes(self, key):
        return [each[key] for each in (await self.do("GET", "/", "GETNODES")).json]


def story(nodes=3, racks="", security="", kind=Play, limit_s=600, member=None, **section):
    """`racks`: a letter for each node. `security`: the mode of a secured cluster. `kind`: the class of the client."""

    class Cluster(FilesCluster):
        def config(self, host):
            config = replace(super().config(host), services={"files": SECTION | section})
            config = replace(config, security=SecurityConfig(security)) if security else config
            return replace(config, place=Location(rack=racks[config.id - 1 : config.id]))

    def decorate(tell):
        def test():
            with SimEnvironment(1) as env:
                components = Components(member=member or MemberComponents(), services=(SmallFiles,))
                cluster = Cluster(env, nodes, components, LogRecorder(env.loop.time))

                async def client(ports):
                    play = kind(ports, cluster)
                    await play.until(lambda: cluster.machine() and len(play.machine.blocks.stores) == nodes)
                    await tell(play)

                async def main():
                    for host in cluster.hosts:
                        cluster.start(host)
                    reported = env.host("client").start(client, "client")
                    while not reported.done() and not env.failures:  # noqa: ASYNC110
                        await asyncio.sleep(0.5)

                env.run(main(), limit_s=limit_s)
                for failure in env.failures:
                    raise failure.error

        return test

    return decorate
