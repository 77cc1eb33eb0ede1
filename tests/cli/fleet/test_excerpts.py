"""The lines of a log that are shown as the cause of a failure."""

from loggos.deployment.workloads.logs import excerpt

TRACEBACK = ["Traceback (most recent call last):", '  File "app.py", line 3', "    import absent", "ImportError: absent"]
SHUTDOWN = [f"Worker {number} exits" for number in range(20)]


def test_an_exception_is_not_displaced_by_later_lines():
    assert excerpt(TRACEBACK + SHUTDOWN) == [*TRACEBACK[1:], "...", *SHUTDOWN[-3:]]


def test_otherwise_the_last_lines_are_shown_once():
    assert excerpt(SHUTDOWN) == SHUTDOWN[-8:]
    assert excerpt(TRACEBACK * 3) == TRACEBACK


def test_the_exception_of_a_worker_is_not_displaced_by_that_of_gunicorns_master():
    halt = [
        "Traceback (most recent call last):",
        '  File "/env/bin/gunicorn", line 8, in <module>',
        "    sys.exit(run())",
        '  File "/env/gunicorn/arbiter.py", line 683, in reap_workers',
        "    raise HaltServer(reason, self.WORKER_BOOT_ERROR)",
        "gunicorn.errors.HaltServer: <HaltServer 'Worker failed to boot.' 3>",
    ]
    assert excerpt(TRACEBACK + SHUTDOWN + halt) == [*TRACEBACK[1:], "...", *halt[-3:]]
    assert excerpt(halt) == halt
