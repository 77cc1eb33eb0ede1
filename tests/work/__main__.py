"""Count the work of each operation in the simulator, and exit with 1 if a count rose above its record."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.work import record
from tests.work.workloads import NAMES, measure_named


def main(arguments: Sequence[str], file: Path = record.FILE) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.work", description=__doc__)
    parser.add_argument("workloads", nargs="*", help=f"any of {', '.join(NAMES)} [default: all]")
    parser.add_argument("--functions", action="store_true", help="list the calls by function")
    parser.add_argument("--record", action="store_true", help="write the counts to counts.txt")
    parser.add_argument("--reason", default="", help="why the additional work is needed; required to record a rise")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.workloads if name not in NAMES]:
        parser.error(f"there is no workload {unknown[0]}: choose from {', '.join(NAMES)}")
    rows = {name: row for name, row in record.read(file).items() if name in NAMES}
    measured = {}
    for name in options.workloads or NAMES:
        work = measure_named(name)
        measured[name] = record.Row(work.counts)
        rows.setdefault(name, measured[name])
        if options.functions:
            print(name, *(f"{calls:10.2f}  {function}" for function, calls in work.functions.items()), "", sep="\n")
        if options.record:
            rows[name] = record.updated(rows[name], work.counts, options.reason.strip())
    print(record.table(measured))
    if options.record:
        record.write(rows, file)
    rises = [rise for name, row in measured.items() if (rise := record.describe_rise(name, rows[name].counts, row.counts))]
    for rise in rises:
        print(rise, file=sys.stderr)
    return 1 if rises else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
