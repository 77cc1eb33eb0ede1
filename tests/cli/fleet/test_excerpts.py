"""The lines of a log that are shown as the cause of a failure."""

from loggos.operations.workloads.logs import excerpt

TRACEBACK = ["Traceback (most recent call last):", '  File "app.py", line 3', "    import absent", "ImportError: absent"]
SHUTDOWN = [f"Worker {number} exits" for number in range(20)]


def test_an_exception_is_not_displaced_by_later_lines():
    assert excerpt(TRACEBACK + SHUTDOWN) == [*TRACEBACK[1:], "...", *SHUTDOWN[-3:]]


def test_otherwise_the_last_lines_are_shown_once():
    assert excerpt(SHUTDOWN) == SHUTDOWN[-8:]
    assert excerpt(TRACEBACK * 3) == TRACEBACK
