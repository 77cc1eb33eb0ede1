"""When a launcher's rounds begin, in virtual time."""

import asyncio

from loggos.databases.redis.pace import CALM_STEP_S, Pace
from tests.balance.pool.kit import virtual


def rounds(*events, work_s=0.0):
    """Return the times of the rounds within 5 s. `events` are times with methods of Pace. The first round takes `work_s`."""
    times = []

    async def step(pace):
        await pace.next_round()
        await asyncio.sleep(work_s)
        while True:
            pace.end_round(CALM_STEP_S)
            await pace.next_round()

    async def scenario():
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        pace = Pace()
        for time_s, method in events:
            loop.call_later(time_s, method, pace)
        async with asyncio.TaskGroup() as group:
            stepping = group.create_task(step(pace))
            while loop.time() < began_s + 5:
                await pace.next_round()
                times.append(round(loop.time() - began_s, 2))
            stepping.cancel()

    virtual(scenario)
    return times[:-1]


def quickly(first_s, last_s):
    return [tenths / 10 for tenths in range(round(10 * first_s), round(10 * last_s) + 1, 2)]


def test_a_settled_launcher_sleeps():
    assert rounds() == [0.2, 1.2, 2.2, 3.2, 4.2]


def test_a_request_to_wake_begins_one_round_and_many_cannot_make_it_spin():
    assert rounds((0.7, Pace.wake)) == [0.2, 0.7, 1.7, 2.7, 3.7, 4.7]
    assert rounds(*((each / 100, Pace.wake) for each in range(21, 100, 3)))[:7] == [*quickly(0.2, 1), 2, 3]


def test_a_disturbance_begins_a_round_and_keeps_the_next_ones_close():
    assert rounds((0.3, Pace.disturb)) == [*quickly(0.2, 2.4), 3.4, 4.4]
    assert rounds((0.7, Pace.disturb))[:4] == [0.2, 0.7, 0.9, 1.1]


def test_a_late_step_is_a_disturbance_and_one_that_hangs_holds_up_no_other_loop():
    assert rounds(work_s=0.15) == [*quickly(0.2, 2.4), 3.4, 4.4]
    assert rounds(work_s=60)[:20] == quickly(0.2, 4)
