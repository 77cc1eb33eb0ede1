"""Trimming the heap, which an idle process repeats for as long as it runs."""

import subprocess
import sys

# Its own process has no other threads that could leave garbage.
PROGRAM = """
import gc
from loggos.host.heap import trim_heap

gc.disable()
gc.collect()
trim_heap()
print(gc.collect())
"""


def test_it_leaves_no_reference_cycle():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "0\n"
