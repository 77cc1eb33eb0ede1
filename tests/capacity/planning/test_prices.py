"""What each application costs, what is idle, and whether a machine could go."""

from random import Random

import pytest
from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.capacity.impact.inputs import Copies, Holdings, Member
from loggos.capacity.planning import report
from loggos.capacity.planning.outlook import cost_sentences
from loggos.capacity.planning.plan import make_plan
from loggos.capacity.planning.prices import parse_prices, spending
from loggos.capacity.planning.state import state_of
from loggos.fleet.history.series import Key
from tests.capacity.planning import months


def spent(*prices, tables=None, days=1):
    usage = months.usage(days, state=tables)
    members = tuple(Member(each.node, is_voter=True) for each in usage.inputs.tables.nodes)
    return spending(usage, state_of(usage, Holdings(members)), parse_prices(prices))


@pytest.mark.parametrize(
    ("texts", "prices"),
    [
        (["40"], {0: 40}),
        (["1=40", "2=25.5"], {1: 40, 2: 25.5}),
        (["1=40, 2=0"], {1: 40, 2: 0}),
        (["$40", "node3 = 9.90€"], {0: 40, 3: 9.9}),
    ],
)
def test_prices_are_read_as_people_type_them(texts, prices):
    assert parse_prices(texts) == prices


@pytest.mark.parametrize(
    "texts", [[""], ["-4"], ["nan"], ["39,90"], ["1="], ["0=4"], ["a=4"], ["40", "25"], ["1=4", "1=5"], ["9=4"]]
)
def test_a_wrong_price_is_refused(texts):
    with pytest.raises(InputError, match="--price"):
        spent(*texts)


def test_an_application_pays_for_what_it_reserves():
    found = spent("40")
    [api] = found.applications
    memory_mib = months.tables().revisions[0].spec.resources.memory_mib
    assert api.cost == pytest.approx(4 * 20 * (1 / 4 + memory_mib / 8192), abs=0.01)
    assert found.total == 120 and 0 < api.unused < api.cost
    assert spent("40", days=0).applications[0].unused is None


@pytest.mark.parametrize("seed", range(10))
def test_the_parts_add_up_to_the_total(seed):
    random = Random(seed)
    tables = months.tables(random.randint(1, 14))
    [first] = tables.revisions
    revisions = tuple(replace(first, workload=f"s{n}", spec=replace(first.spec, name=f"s{n}")) for n in range(14))
    tasks = tuple(replace(task, workload=f"s{n}") for n, task in enumerate(tables.tasks))
    prices = [f"{node}={random.uniform(0, 99):.2f}" for node in (1, 2, 3)]
    found = spent(*prices, tables=replace(tables, revisions=revisions, tasks=tasks), days=0)
    assert found.idle >= 0 and found.idle + sum(each.cost for each in found.applications) == pytest.approx(found.total, abs=1e-6)


def test_a_label_is_the_price_unless_one_is_given():
    assert spent() is None
    first, *others = months.tables().nodes
    tables = replace(months.tables(), nodes=(replace(first, offer=replace(first.offer, labels=(("price", "30"),))), *others))
    assert (spent(tables=tables).total, spent(tables=tables).unpriced) == (30, [2, 3])
    assert spent("2=5", tables=tables).total == 35 and spent("10", "2=5", tables=tables).total == 25


@pytest.mark.parametrize(
    ("replicas", "nodes", "said"),
    [
        (4, 1, ["The only machine cannot go"]),
        (10, 3, ["No machine could go"]),
        (4, 2, ["Node 1 could go", "would not survive another loss"]),
        (4, 3, ["Node 1 could go", "saves 50.00", "would not survive another loss"]),  # two voters have no majority to spare
        (4, 4, ["Node 1 could go", "would still survive"]),
    ],
)
def test_a_machine_could_go_only_if_everything_keeps_serving(replicas, nodes, said):
    text = " ".join(cost_sentences(spent("40", "1=50", tables=months.tables(replicas, None, (4,) * nodes))))
    assert all(each in text for each in said), text


def test_the_plan_gives_the_cost_in_its_first_paragraph():
    plan = replace(make_plan(months.usage(1), 30, 2), spending=spent("40"))
    assert "The nodes cost 120.00 a month" in report.answer(plan)


def test_without_evidence_no_machine_is_said_to_be_spare():
    usage = months.usage(1)
    assert "unknown whether a machine could go" in cost_sentences(spending(usage, state_of(usage), {0: 40}))[1]


def test_a_service_that_was_hardly_ever_ready_is_not_charged_for_whole_nodes():
    usage = months.usage(1)
    state = state_of(usage, Holdings(()))
    expected = spending(usage, state, {0: 40}).applications[0].cost
    key = Key("service", "api", "replicas")
    *earlier, last = usage.hourly[key]
    usage.hourly[key] = [*(replace(point, mean=0) for point in earlier), last]
    assert spending(usage, state, {0: 40}).applications[0].cost == expected


@pytest.mark.parametrize(("holders", "holds_logs"), [((1, 2), False), ((1, 2, 3), False), ((1, 2, 3), True)])
def test_a_removal_that_needs_a_lower_replication_factor_says_so(holders, holds_logs):
    usage = months.usage(1, state=months.tables(4, None, (4,) * 3))
    members = tuple(Member(node, is_voter=True) for node in (1, 2, 3))
    holdings = Holdings(members, (Copies("partitions", holders, holders, holds_logs=holds_logs),), (1, 2, 3))
    last = spending(usage, state_of(usage, holdings), {0: 40}).removals[-1]
    assert (last.verdict, last.reduces_replication) == ("survives", len(holders) == 3 and not holds_logs)


@pytest.mark.parametrize(("gap", "reason"), [({"use": {}}, "no measured use of api"), ({"missing": (2,)}, "share of node 2")])
def test_reservations_alone_do_not_show_that_a_machine_could_go(gap, reason):
    usage = months.usage(1, state=months.tables(4, None))
    state = state_of(usage, Holdings(tuple(Member(node, is_voter=True) for node in (1, 2, 3))))
    found = spending(usage, replace(state, **gap), {0: 40})
    assert {each.verdict for each in found.removals} == {"unknown"}
    assert reason in cost_sentences(found)[1]


def sentence_with(keep, days=8):
    """The advice on removing a node of four, from those hourly points for which `keep` is true."""
    usage = months.usage(days, state=months.tables(4, None, (4,) * 4))
    for key, points in usage.hourly.items():
        usage.hourly[key] = [point for point in points if keep(key, point.time_s - usage.inputs.now_s, point.time_s // 3600 % 24)]
    state = state_of(usage, Holdings(tuple(Member(node, is_voter=True) for node in (1, 2, 3, 4))))
    return cost_sentences(spending(usage, state, {0: 40}))[1]


@pytest.mark.parametrize(
    ("keep", "what"),
    [
        (lambda key, ago_s, hour: ago_s > -4 * 3600, "api"),
        (lambda key, ago_s, hour: hour < 6, "api"),
        (lambda key, ago_s, hour: key.scope == "node" or ago_s > -2 * 3600, "api"),
        (lambda key, ago_s, hour: key.metric != "memory", "api"),
        (lambda key, ago_s, hour: key.scope != "node", "batch tasks"),
    ],
    ids=["a few hours", "only nights", "a young service", "no memory", "no nodes"],
)
def test_less_than_a_whole_day_does_not_show_that_a_machine_could_go(keep, what):
    text = sentence_with(keep)
    assert text.startswith("It is unknown whether a machine could go") and f"the use of {what}" in text and "whole day" in text


@pytest.mark.parametrize(("days", "said"), [(1, "1 day"), (3, "3 days"), (30, "7 days")])
def test_the_advice_says_how_much_history_it_rests_on(days, said):
    assert f"Node 4 could go, at the highest load in {said} of history" in sentence_with(lambda *_: True, days)
