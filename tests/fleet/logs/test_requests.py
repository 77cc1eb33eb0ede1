"""Which lines of the proxies' access log a user gets. The agent's API and the nodes' stores are real, without processes."""

import asyncio
import json
import os
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.client.grants import make_grants
from loggos.deployment.workloads.log_search import LogSearch
from loggos.deployment.workloads.request_lookup import REQUESTS_MAX, look_up_request
from loggos.fleet.agent.calls import require
from loggos.fleet.api.log_search import LogSearchApi
from loggos.fleet.api.request_search import ENTRIES_MAX, RequestSearchApi
from loggos.fleet.controller.plan import ENDED_TASKS_KEPT
from loggos.fleet.logs.entries import Filter, Page, Position
from loggos.fleet.logs.messages import Cursor
from loggos.fleet.logs.node_logs import SILENT
from loggos.fleet.logs.policy import known_tasks
from loggos.fleet.managed.names import PROXY_VARIABLES
from loggos.fleet.runner.interface import LogSource
from loggos.fleet.runner.log_pages import PageReader
from loggos.fleet.runner.logs import LogWriter
from loggos.fleet.state.applications import Deploy
from loggos.fleet.state.commands import ReportTask
from loggos.node.api import ApiError, Call
from loggos.security.grants import Principal
from tests.fleet.logs.stores import Node
from tests.fleet.machine.world import WALL_MS, World, service
from tests.fleet.secrets import test_fencing

pytestmark = pytest.mark.slow

NOW_US = (WALL_MS + 3_600_000) * 1000
SERVICES = ("shop.web", "shop.payments", "shop2.web", "shop-staging.web", "shop-preview-a.web")


def line(owner, path="/", request_id="a", replica="-", took="0.010"):
    start = f'192.0.2.7 - - [28/Dec/2026:20:15:01 +0000] "GET {path} HTTP/1.1" 200 5 host=shop'
    return f"{start} service={owner} replica={replica} rt={took} id={request_id}\n"


def grant(name, **options):
    return make_grants("bob", "fleet", name, ["logs"], **{"is_exact": False, "is_deny": False, **options})


def paths(entries):
    return [entry.raw.split()[6] for entry in entries]


class Cluster:
    """Two nodes with a proxy each. It stands for the FleetClient of a user with `grants`, and keeps the `replies`."""

    def __init__(self, folder):
        self.world = World(2)
        self.world.apply(service("proxy", is_on_every_node=True), ticks=3)
        for application in dict.fromkeys(name.partition(".")[0] for name in SERVICES):
            names = [name for name in SERVICES if name.startswith(f"{application}.")]
            self.world.do(Deploy(tuple(service(name, application=application) for name in names)))
        self.world.run(5)
        self.nodes = {number: Node(folder, number) for number in (1, 2)}
        self.writers = {}
        for task in self.world.open("proxy"):
            node = self.nodes[task.node]
            node.store.open(task.id, LogSource(workload="proxy"))
            self.writers[task.node] = LogWriter(node.layout.output(task.id), "stdout")
        self.grants = grant("shop.")
        self.down = set()
        self.replies = []
        self.queries = []
        env = SimpleNamespace(clock=SimpleNamespace(wall_ms=lambda: NOW_US // 1000), entropy=SimpleNamespace(token=os.urandom))
        self.agent = SimpleNamespace(machine=self.world.machine, access=test_fencing.World().access, env=env)
        search = LogSearchApi(self.agent, self)
        self.routes = search.routes | RequestSearchApi(self.agent, search, lambda: [b"k" * 32]).routes

    def write(self, node, *lines, at_s=0):
        self.writers[node].write("".join(lines).encode(), NOW_US + at_s * 1_000_000)
        for path in self.nodes[node].layout.logs.glob("*/stdout.*"):  # A follower holds back a line that was only just written.
            os.utime(path, (0, 0))

    async def ask(self, node, request):
        if node in self.down:
            return Page(failure=SILENT)
        self.queries.append(request.query)
        known = {task.id: task.workload for task in known_tasks(self.world.machine, request.query) if task.node == node}
        message = {**json.loads(msgspec.json.encode(request)), "node": node, "known": known}
        return msgspec.json.decode(json.dumps(PageReader(self.nodes[node].store, message).read()), type=Page)

    def send(self, request, **_):
        right, kind, handler = self.routes[request.endpoint.name]
        call = Call(Principal("bob", grants=tuple(self.grants)), test_fencing.CLIENT)
        require(self.agent.access, call, right, getattr(request.arguments, "name", None))
        result = asyncio.run(handler(call, msgspec.json.decode(msgspec.json.encode(request.fields()), type=kind)))
        self.replies.append(result)
        return request.read_reply(json.loads(msgspec.json.encode(result)))

    def search(self, name="shop.", *, will_follow=False, **wanted):
        return LogSearch(self, name, Filter(**wanted), will_follow=will_follow, of_requests=True)


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


def test_an_application_gets_its_own_lines_of_all_nodes_and_no_others(cluster):
    others = [line(name, "/secret") for name in (*SERVICES[2:], "shop", "-", "s3:shop.web")]
    others += [line("shop2.web", "/service=shop.web", "service=shop.web"), "a warning about service=shop.web \n"]
    others.append(line("shop.web", "/cut")[:-20] + line("shop2.web"))  # as after a write that the disk has refused in part
    cluster.write(1, *others, line("shop.web", "/1"), *others)
    cluster.write(2, line("shop.", "/2"), *others, at_s=1)
    cluster.write(1, line("shop.payments", "/3"), at_s=2)
    assert paths(cluster.search().entries()) == ["/1", "/2", "/3"]
    assert paths(cluster.search("shop.web").entries()) == ["/1"]
    assert paths(cluster.search(since_us=NOW_US + 1, until_us=NOW_US + 2_000_000).entries()) == ["/2"]
    assert paths(cluster.search(texts=("get /3", "secret"), ignores_case=True).entries()) == ["/3"]
    assert not any("secret" in text for query in cluster.queries for text in query.texts)


def test_a_denied_service_stays_hidden(cluster):
    cluster.grants += grant("shop.payments", is_exact=True, is_deny=True)
    cluster.write(1, line("shop.payments", "/1"), line("shop.web", "/2"))
    for name in ("shop.", "shop.payments", "shop2.", "shop-preview-a.", "proxy"):
        with pytest.raises(ApiError, match="may not read the logs"):
            cluster.search(name).last(1)
    with pytest.raises(ApiError, match="is not the name"):
        cluster.search("shop.payments replica=-").last(1)
    assert paths(each.line for each in look_up_request(cluster, "", "a").requests) == ["/2"]


def test_replies_do_not_depend_on_the_lines_of_other_applications(tmp_path):
    def replies(folder, others):
        cluster = Cluster(tmp_path / folder)
        cluster.write(1, *others, line("shop.web", "/1"), *others, line("shop.web", "/2"), line("shop.web", "/3"), *others)
        for search in (cluster.search(will_follow=True), cluster.search(will_follow=True, texts=("secret",))):
            search.last(1)
            cluster.write(1, *others, line("shop.web", "/4"), *others, at_s=1)
            search.poll(search.cursor)
        pages = [page for reply in cluster.replies for _, page in reply.pages]
        return [replace(page, begun_us=0, position=replace(page.position, sealed=b"")) for page in pages]

    assert replies("busy", [line("shop2.web", "/secret")] * 500) == replies("alone", [])


def test_a_position_cannot_be_made_up_or_used_for_another_search(cluster):
    cluster.grants += grant("shop2.")
    search = cluster.search(will_follow=True)
    search.last(1)
    first, second = search.cursor.reads
    for name, position in (("shop.", Position(offsets={1: (5, 0, 0)})), ("shop.", second.position), ("shop2.", first.position)):
        with pytest.raises(ApiError, match="not a position"):
            cluster.search(name).poll(Cursor((replace(first, position=position),)))


def test_pages_and_polls_have_each_line_once_although_the_lines_are_equal(cluster):
    count = 2 * ENTRIES_MAX + 7
    for node in (1, 2):
        cluster.write(node, *[line("shop.web"), line("shop2.web")] * count)
    search = cluster.search(will_follow=True)
    assert len(list(search.entries())) == len(cluster.search().last(3 * count)) == 2 * count
    assert search.poll(search.cursor) == []
    cluster.write(2, *[line("shop2.web"), line("shop.web", "/new")] * (ENTRIES_MAX + 1), at_s=1)
    assert [paths(search.poll(search.cursor)) for _ in range(3)] == [["/new"] * ENTRIES_MAX, ["/new"], []]


def test_the_last_lines_of_a_quiet_application_take_one_call_beside_a_busy_one(cluster):
    cluster.write(1, *(line("shop.web", f"/{number}") for number in range(5)))
    cluster.write(1, *[line("shop2.web")] * 40_000, at_s=1)
    search = cluster.search()
    assert paths(search.last(3)) == ["/2", "/3", "/4"]
    assert (len(cluster.replies), search.notes) == (1, [])
    cluster.write(1, *[line("shop2.web")] * 40_000, at_s=2)
    assert search.last(3) == []
    assert "node 1 has deleted older lines for lack of space" in search.notes[0]


def test_missing_lines_are_reported_without_their_number(cluster):
    cluster.write(1, "# 4711 lines of the access log were dropped, because its output was too slow\n", line("shop.web"))
    cluster.down.add(2)
    search = cluster.search()
    assert len(search.last(9)) == 1
    assert search.notes == [
        "node 1 has lost some lines of its access log, so requests may be missing",
        "node 2 does not respond, so its lines are missing",
    ]
    cluster.world.apply(service("proxy", is_on_every_node=True, environment=((PROXY_VARIABLES["access_log"], "false"),)))
    with pytest.raises(ApiError, match="access_log = false"):
        search.last(9)


def test_the_time_of_forgotten_proxies_is_reported_as_missing(cluster):
    for number in range(ENDED_TASKS_KEPT):
        cluster.world.apply(service("proxy", f"serve {number}", is_on_every_node=True), ticks=30)
    search = cluster.search()
    search.last(1)
    assert any("node 1 has deleted older lines" in note for note in search.notes)


def test_a_busy_replica_s_later_output_does_not_displace_that_of_the_request(cluster):
    [task] = cluster.world.open("shop.web")
    output = cluster.nodes[task.node].start(task.id)
    output.write(b"before\n" * 1000 + b"the error\n", NOW_US - 1)
    output.write(b"after\n" * 1000, NOW_US + 1)
    cluster.write(1, line("shop.web"))
    [found] = look_up_request(cluster, "", "a").requests
    assert "the error" in [each.raw for each in found.output] and "the output is cut" in found.notes[1]


def test_the_lines_of_an_earlier_application_of_the_same_name_are_left_out(cluster):
    cluster.write(1, line("shop.web", "/earlier"), at_s=-7200)
    cluster.write(1, line("shop.web", "/own"))
    assert paths(cluster.search().entries()) == ["/own"]
    follower = cluster.search()
    assert paths(follower.poll(Cursor()) + follower.poll(follower.cursor)) == ["/own"]


def test_an_id_leads_to_its_line_and_to_the_output_of_its_replica_at_that_time(cluster):
    [task] = cluster.world.open("shop.web")
    cluster.world.do(ReportTask(task.node, task.epoch, task.id, pid=1, port=12044, is_ready=True))
    output = cluster.nodes[task.node].start(task.id)
    for at_s in (0, 9, 21, 30):
        output.write(b"at %d\n" % at_s, NOW_US + at_s * 1_000_000)
    lines = [line("shop.web", "/1", "abc", "host:12044", "10.000"), line("shop.web", "/2", "abcd")]
    cluster.write(1, *lines, line("shop2.web", "/3", "abc"), at_s=20)
    for name in ("", "shop.", "shop.web"):
        [found] = look_up_request(cluster, name, "abc").requests
        assert (paths([found.line]), found.line.task, [each.raw for each in found.output]) == (["/1"], task.id, ["at 9", "at 21"])
    assert paths(cluster.search(task=task.id).entries()) == ["/1"]
    [unanswered] = look_up_request(cluster, "", "abcd").requests
    assert [each.raw for each in unanswered.output] == ["at 21"] and "no replica answered" in unanswered.notes[0]
    assert look_up_request(cluster, "", "ab").requests == []
    with pytest.raises(InputError, match="is not a request id"):
        look_up_request(cluster, "", "abc def")
    cluster.write(2, *[line("shop.web", request_id="same")] * 9)
    repeated = look_up_request(cluster, "", "same")
    assert len(repeated.requests) == REQUESTS_MAX and "more requests have this id" in repeated.notes[0]
