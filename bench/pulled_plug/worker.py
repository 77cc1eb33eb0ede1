"""The site of `loggos bench headline`, which runs this as a worker (loggos/bench/worker.py).

Its settings are a directory. For each further line on stdin, the machine of PostgreSQL's primary dies. In every other round,
that machine also leads the log.
"""

import sys
from contextlib import ExitStack, redirect_stdout
from itertools import cycle
from pathlib import Path

from bench.pulled_plug.__main__ import FIGURES, WAIT, Rounds
from bench.pulled_plug.site import Site
from loggos.bench.worker import print_event, read_spec


def main():
    """Run a round for each line, until stdin closes."""
    with ExitStack() as stack:
        with redirect_stdout(sys.stderr):
            rounds = Rounds(Site(stack, Path(read_spec(str)), has_cgroups=False))
        for _, leads in zip(sys.stdin.buffer, cycle((True, False))):
            with redirect_stdout(sys.stderr):
                rounds.site.await_health()
                victim = rounds.site.roles()["primary"]
                rounds.site.choose_leader(victim, leads)
                rounds.kill(victim, ["primary"], under_load=False)
                rounds.site.await_health()  # so that the next row has an idle machine
            seconds = [rounds.seconds[figure][-1] for figure in (FIGURES["primary"], WAIT)]
            print_event({"values": [*seconds, rounds.failed[-1]], "lost": rounds.lost.total()})


if __name__ == "__main__":
    main()
