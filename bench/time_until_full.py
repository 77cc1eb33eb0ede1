"""Counts the false alarms of the disk forecast, and measures its lead time, on seeded synthetic histories.

python -m bench.time_until_full [SEEDS]
"""

from __future__ import annotations

import sys
from random import Random
from statistics import median

from tests.capacity.planning.disks import DAY, HARMLESS, HOUR, filling, replay, warnings

EVERY = 10  # minutes between two checks of a harmless history
DAYS = 8


def main(seeds: int) -> None:
    """Print both tables."""
    print(f"| harmless history | warnings in the first 2 days, of {seeds} disks | in the {(DAYS - 2) * seeds} days after |")
    for shape in HARMLESS:
        began = [at for seed in range(seeds) for at in warnings(replay(shape(Random(seed), DAYS * DAY), 0, EVERY))]
        print(f"| {shape.__name__} | {sum(at < 2 * DAY for at in began)} | {sum(at >= 2 * DAY for at in began)} |", flush=True)
    print("| hours from 40 to 100 % | quiet days before | daily swing | lead in hours: least, median | missed | repeated |")
    for hours in (1, 4, 24, 72, 360):
        for quiet, swing in ((0, 0), (30 * DAY, 0), (30 * DAY, 15)):
            lasts = hours * HOUR
            runs = [warnings(replay(filling(Random(n), quiet, lasts, swing), quiet, max(2, lasts // 120))) for n in range(seeds)]
            leads = [(quiet + lasts - run[0]) / HOUR for run in runs if run] or [0]
            faults = f"{runs.count([])} | {sum(len(run) > 1 for run in runs)}"
            print(f"| {hours} | {quiet // DAY} | {swing} % | {min(leads):.1f}, {median(leads):.1f} | {faults} |", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 10)
