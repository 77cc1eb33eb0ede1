"""At 2,000 lines a second, no line is lost or doubled, in the topic or in `loggos fleet logs`."""

import json
import sys
from collections import defaultdict

import pytest

from tests.deployment.logs.kit import consumed, release
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = pytest.mark.process

# Each of three replicas prints 667 lines a second, until the file `stop` exists. It records how many it has printed.
PRINTER = """
import os, sys, time, uuid
folder, name, count = sys.argv[1], f"{os.environ['LOGGOS_NODE']}-{uuid.uuid4().hex}", 0
with open(f"{folder}/{name}", "wb", buffering=0) as record:
    while not os.path.exists(f"{folder}/stop"):
        os.write(1, "".join(f"line {name} {number}\\n" for number in range(count, count + 20)).encode())
        count += 20
        os.pwrite(record.fileno(), b"%12d" % count, 0)
        time.sleep(0.03)
time.sleep(900)
"""


def numbers_in(records):
    found = defaultdict(list)
    for words in (record["text"].split() for record in records):
        if words[0] == "line":
            found[words[1]].append(int(words[2]))
    return found


def test_no_line_is_lost_or_doubled_by_a_release_a_restart_an_outage_or_a_destroyed_node(tmp_path):
    def printed():
        return {path.name: int(path.read_text() or 0) for path in tmp_path.glob("*-*")}

    def shipped(counts):
        found = numbers_in(consumed(live, "shop"))
        return found if all(len(found[name]) >= count for name, count in counts.items()) else None

    def print_more():
        total = sum(printed().values())
        wait_for(lambda: sum(printed().values()) > total + 4_000, "further lines")

    with running_fleet(3) as live:
        faults = live.cluster.faults
        for version in ("1", "2"):
            release(live, "shop", sys.executable, "-c", PRINTER, str(tmp_path), version, count=3)
            print_more()
        for nodes in ([1], [2, 3]):  # the second loses the quorum
            faults.kill(*nodes)
            print_more()
            faults.heal()
            live.ready("shop.web", 3)
        before = printed()
        wait_for(lambda: shipped(before), "the lines that were printed during the faults")
        destroyed = max(before, key=before.get).partition("-")[0]
        faults.kill_host(int(destroyed))
        print_more()
        (tmp_path / "stop").touch()

        def settled():
            counts = printed()
            kept = shipped({name: before.get(name, 0) if name[0] == destroyed else count for name, count in counts.items()})
            output = live.cli("fleet", "logs", "shop", "--since", "1h", "--json", check=False).stdout
            searched = numbers_in(map(json.loads, output.splitlines()))
            for name, numbers in [*searched.items(), *(kept or {}).items()]:
                assert numbers == list(range(len(numbers))), name
            return kept and searched == {name: numbers for name, numbers in kept.items() if numbers} and counts == printed()

        wait_for(settled, "the same lines in the topic and in the command")
        lost = max(before, key=before.get)
        assert f"line {lost} 123\n" in live.cli("fleet", "logs", "shop", "--grep", f"{lost} 123", check=False).stdout
