"""When the roles of an idle database are checked."""

from loggos.fleet.managed.repeats import SKIP_S, Repeats


def checks(states, failing=()):
    repeats = Repeats()
    made = []
    for now_s, state in enumerate(states):
        if repeats.is_needed(state, now_s):
            made.append(now_s)
            if now_s not in failing:
                repeats.passed(now_s)
    return made


def test_each_write_is_followed_by_two_checks_that_pass():
    assert checks("aaaabbbbb", failing={4}) == [0, 1, 4, 5, 6]


def test_an_unknown_state_is_always_checked():
    assert checks([1, 1, 1, None, None, None, 1, 1, 1]) == [0, 1, 3, 4, 5, 6, 7]


def test_an_idle_database_is_still_checked_and_again_after_a_failure():
    late = 1 + int(SKIP_S)
    assert checks("a" * (late + 5), failing={late}) == [0, 1, late, late + 1]
