"""When seeded visitors raise the problem `objective_missed`, and when it ends."""

import pytest

from loggos.fleet.objectives.standing import Standings
from loggos.fleet.specs.goal import Goal
from loggos.operations.checks.objectives import objective_problems
from loggos.operations.problems.kinds import KINDS
from tests.fleet.objectives.visitors import DAY_S, DEFAULT, HOUR_S, START_S, STRICT, Visitors, alert_s, false_alerts

DELAY_S = KINDS["objective_missed"].alert_after_s
both_goals = pytest.mark.parametrize("goal", [DEFAULT, STRICT], ids=["default", "strict"])


@both_goals
@pytest.mark.parametrize("per_s", [0.1, 1, 100])
@pytest.mark.parametrize("field", ["errors", "unanswered"])
def test_a_total_outage_alerts_within_five_minutes(goal, per_s, field):
    assert max(alert_s(goal, per_s, 1.0, seed, within_s=300, field=field) for seed in range(4)) + DELAY_S <= 300


@both_goals
@pytest.mark.parametrize("per_s", [0.1, 1, 100])
def test_a_tenth_of_errors_alerts_within_an_hour(goal, per_s):
    assert max(alert_s(goal, per_s, 0.1, seed, within_s=HOUR_S) for seed in range(2)) + DELAY_S <= HOUR_S


@pytest.mark.parametrize(("per_s", "share"), [(0.1, 0.1), (1, 0.1), (100, 0.1), (1, 0.4), (1, 0.7)])
def test_requests_that_begin_to_hang_alert_within_an_hour(per_s, share):
    assert alert_s(DEFAULT, per_s, share, 1, within_s=HOUR_S, field="unanswered", interval_s=60) <= HOUR_S


@pytest.mark.parametrize("polls", [0.3, 0.8])
def test_an_outage_alerts_among_long_polls(polls):
    assert alert_s(DEFAULT, 1, 1.0, 1, within_s=300, field="unanswered", polls=polls, start_s=2 * DAY_S) <= 300


@pytest.mark.slow
@pytest.mark.parametrize(("per_s", "polls"), [(0.01, 0.3), (0.1, 0.7), (1, 0.03), (100, 0.3)])
def test_a_steady_share_of_long_polls_raises_no_alert_in_a_month(per_s, polls):
    assert false_alerts(DEFAULT, per_s, seed=1, interval_s=HOUR_S + 15, polls=polls) == []


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.3, 1.0])
def test_requests_that_hang_for_days_stay_a_problem_until_they_are_answered(share):
    visitors = Visitors(1, 1, 4 * DAY_S, [(DAY_S, 2 * DAY_S, share)], field="unanswered")
    began_s, ended_s = visitors.changes(DEFAULT, DAY_S, 4 * DAY_S, 1800)
    assert began_s <= DAY_S + HOUR_S and 3 * DAY_S < ended_s <= 3 * DAY_S + 2 * HOUR_S


@pytest.mark.slow
@both_goals
@pytest.mark.parametrize("per_s", [0, 0.01])
@pytest.mark.parametrize(("share", "within_s"), [(1.0, 300), (0.1, HOUR_S)])
def test_a_probe_covers_a_quiet_site(goal, per_s, share, within_s):
    assert alert_s(goal, per_s, share, 1, within_s=within_s, probers=1, interval_s=30) <= within_s


@pytest.mark.parametrize("availability", [0.5, 0.9, 0.99999])
def test_an_outage_alerts_under_any_objective(availability):
    assert alert_s(Goal(availability), 1, 1.0, 1, within_s=300) + DELAY_S <= 300


def test_slow_responses_alert():
    assert alert_s(STRICT, 1, 1.0, 1, within_s=300, field="slow") <= 300


@pytest.mark.slow
@both_goals
@pytest.mark.parametrize("per_s", [0.01, 0.1, 1, 100])
def test_a_healthy_month_raises_no_alert(goal, per_s):
    assert false_alerts(goal, per_s, seed=1, interval_s=150) == []


@both_goals
def test_a_fresh_service_that_always_fails_is_a_problem_within_a_minute(goal):
    assert next(Visitors(1, 5, 100, [(0, 100, 1.0)]).changes(goal, 0, 100)) <= 60


@both_goals
@pytest.mark.parametrize("per_s", [0.1, 100])
def test_a_problem_ends_soon_after_the_outage_and_stays_away(goal, per_s):
    visitors = Visitors(1, per_s, START_S + HOUR_S, [(START_S, 900, 1.0)], background=(1 - goal.availability) / 5)
    _, ended_s = visitors.changes(goal, START_S, START_S + HOUR_S, 60)
    assert 0 < ended_s - (START_S + 900) <= 600


@both_goals
@pytest.mark.parametrize(("share", "is_critical"), [(0.0, False), (0.3, True)])
def test_a_problem_is_only_a_warning_after_a_good_minute(goal, share, is_critical):
    """`loggos status` then exits with 0, for which a rolling reboot waits."""
    visitors = Visitors(1, 2, START_S + 600, [(START_S, 300, 1.0), (START_S + 300, 300, share)])
    found = []
    for now_s in range(START_S, START_S + 380, 15):
        found = objective_problems(Standings(now_s, [visitors.standing(goal, now_s)]), found)
        assert now_s != START_S + 330 or found[0].is_critical
    assert found[0].is_critical == is_critical and ("succeed again" in found[0].cause) != is_critical


@both_goals
@pytest.mark.parametrize("per_s", [0.05, 1])
def test_a_problem_lasts_while_some_requests_keep_failing(goal, per_s):
    visitors = Visitors(2, per_s, START_S + 4 * HOUR_S, [(START_S, 4 * HOUR_S, 0.1)])
    assert len(list(visitors.changes(goal, START_S, START_S + 4 * HOUR_S, 120))) == 1


def test_an_outage_that_keeps_returning_does_not_flap():
    faults = [(START_S + 900 * turn, 180, 1.0) for turn in range(8)]
    visitors = Visitors(1, 1, START_S + 3 * HOUR_S, faults)
    *_, ended_s = changes = list(visitors.changes(DEFAULT, START_S, START_S + 3 * HOUR_S, 60))
    assert (len(changes), ended_s > faults[-1][0]) == (4, True)  # the first return cannot be foreseen


def test_a_slow_burn_is_a_warning_after_hours():
    visitors = Visitors(1, 10, START_S + 4 * HOUR_S, [(START_S, 4 * HOUR_S, 0.003)])
    early, late = (visitors.standing(STRICT, START_S + hours * HOUR_S) for hours in (2, 4))
    assert (early.state, early.burn) == ("missed", "")
    assert [each.severity for each in objective_problems(Standings(0, [late]), [])] == ["warning"]
