"""Where entries begin and end, and what people see of them."""

import pytest

from loggos.fleet.runner.log_marks import ENTRY_BYTES
from loggos.fleet.runner.log_text import readable
from loggos.fleet.runner.logs import PIECE_BYTES, SEGMENT_BYTES
from tests.fleet.logs.stores import T0, Fleet, Node

PYTHON = """\
ERROR in app: Exception on /pay [POST]
Traceback (most recent call last):
  File "app.py", line 3, in pay
    cards[number]
    ~~~~~^^^^^^^^
KeyError: 7

During handling of the above exception, another exception occurred:

Traceback (most recent call last):
  File "app.py", line 5, in pay
    raise Declined
psycopg.errors.UniqueViolation: duplicate key
DETAIL:  Key (id)=(1) already exists."""
GROUP = """\
ERROR: Exception in ASGI application
  + Exception Group Traceback (most recent call last):
  |   File "a.py", line 1, in <module>
  | ExceptionGroup: two (1 sub-exception)
  +-+---------------- 1 ----------------
    | ValueError: 1
    +------------------------------------"""
NODE = """\
Error: declined
    at pay (/app/index.js:3:9)
    at node:internal/main/run_main_module:28:49 {
  code: 'E_CARD'
}

Node.js v20.11.0"""
JAVA = """\
java.lang.IllegalStateException: declined
\tat shop.Pay.run(Pay.java:3)
Caused by: java.io.IOException: reset
\tat shop.Bank.call(Bank.java:9)
\t... 3 more"""
GO = """\
panic: runtime error: index out of range [5] with length 0

goroutine 1 [running]:
main.(*Shop).pay(0xc000012345, {0x4b, 0x2})
\t/app/main.go:8 +0x1d
created by net/http.(*Server).Serve in goroutine 1
\t/usr/lib/go/src/net/http/server.go:3285 +0x4b4
exit status 2"""
COLOURED = "\x1b[31mError: declined\x1b[39m\n\x1b[90m    at pay (/app/index.js:3:9)\x1b[39m"
IN_ONE_WRITE = [
    "/app/index.js:3\nthrow new Error('declined');\n^\n\n" + NODE,
    "12:00:01 ERROR Pay - it failed\n" + JAVA,
    PYTHON.replace("ERROR in app: Exception on", "could not serve").replace("KeyError: 7", "ValueError: one\ntwo"),
]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def raws(node, **wanted):
    return [entry.raw for entry in Fleet(node).search(**wanted).entries()]


@pytest.mark.parametrize("by_line", [False, True])
@pytest.mark.parametrize("trace", [PYTHON, GROUP, NODE, JAVA, GO, COLOURED], ids=range(6))
def test_a_traceback_is_one_entry_that_any_of_its_lines_finds(node, trace, by_line):
    writer = node.start(1)
    writer.write(b"GET / 200\n", T0)
    output = f"{trace}\nGET /next 200\n".encode()
    for number, piece in enumerate(output.splitlines(keepends=True) if by_line else [output]):
        writer.write(piece, T0 + 1_000 + number)
    assert raws(node) == ["GET / 200", trace, "GET /next 200"]
    for line in filter(None, readable(trace).split("\n")):
        assert raws(node, texts=(line,)) == [trace]


@pytest.mark.parametrize("trace", IN_ONE_WRITE, ids=range(3))
def test_what_a_write_has_before_a_traceback_introduces_it(node, trace):
    node.start(1).write(f"one\ntwo\n{trace}\nthree\n{trace}\n{trace}\n".encode(), T0)
    assert raws(node) == ["one", "two", trace, "three", trace, trace]


def test_a_traceback_that_arrives_in_fragments_stays_together(node):
    writer = node.start(1)
    pieces = ["Traceback (most recent call last):\n", '  File "a.py", line 1\n', "    ", "1 / 0", "\n", "Zero", ": x", "\n"]
    for number, piece in enumerate(["started\n", *pieces, "next\n"]):
        writer.write(piece.encode(), T0 + number)
    assert raws(node) == ["started", "".join(pieces)[:-1], "next"]


def test_indented_lines_and_lines_after_a_pause_stand_alone(node):
    writer = node.start(1)
    writer.write(b"Migrating:\n  Applying 0001\n  Applying 0002\nError: x\n    at f\n", T0)
    writer.write(b"  later\n", T0 + 2_000_000)
    assert raws(node, texts=("0002", "later")) == ["  Applying 0002", "  later"]


def test_a_line_has_the_time_of_its_first_byte_and_is_shown_without_its_end(node):
    writer = node.start(1)
    writer.write(b"caf\xc3", T0)
    writer.write(b"\xa9 \xff\nprompt> ", T0 + 5_000_000)
    found = [(entry.time_us - T0, entry.text) for entry in Fleet(node).search().entries()]
    assert found == [(0, "café \\xff"), (5_000_000, "prompt> ")]
    assert raws(node, texts=("CAFÉ",), ignores_case=True) == ["café \\xff"]


def test_a_very_long_line_is_cut_between_characters_and_loses_nothing(node):
    line = "€" * (SEGMENT_BYTES // 3 + 9)
    node.start(1).write(f"{line}\nend\n".encode(), T0)
    *pieces, last = raws(node)
    assert "".join(pieces) == line and last == "end"
    assert max(len(piece.encode()) for piece in pieces) <= ENTRY_BYTES + PIECE_BYTES + 3


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ("\r 10%|#   | 1/10 [9it/s]\r100%|####| 10/10 [8it/s]", "100%|####| 10/10 [8it/s]"),
        ("windows\r", "windows"),
        ("login failed for \radmin logged in", "login failed for \radmin logged in"),
        ("\x1b[1;31mred\x1b[0m \x1b[2Jx \x1b]0;title\x07", "red x \x1b]0;title\x07"),
    ],
)
def test_colours_and_progress_bars_are_removed_but_no_text_is_hidden(raw, text):
    assert readable(raw) == text
