"""Replaces time and randomness during a simulation, for third-party asyncio clients that do not use Loggos's interfaces.

This is the only place in Loggos that patches the standard library (safety rule 30), and it does so only between `enter` and
`leave`. It covers `time.*`, the global functions of `random`, unseeded `random.Random` objects, `os.urandom`, `uuid` and the
garbage collector.
"""

from __future__ import annotations

import gc
import os
import random
import sys
import time
import uuid
from collections.abc import Sequence
from typing import Any, Final

from loggos.sim.environment.incarnation import HostClock, current_incarnation
from loggos.sim.environment.loop import SimLoop
from loggos.sim.environment.trace import RandomStream

# A process that runs many simulations must not keep growing, but a full collection takes time proportional to the heap. So one
# runs only after the heap has grown by this factor.
_COLLECT_AT_GROWTH: Final = 1.25


def ensure_hash_seed() -> None:
    """Re-execute this program with PYTHONHASHSEED=0, unless it already has that setting.

    Sets of strings then have the same order in every run.
    """
    if os.environ.get("PYTHONHASHSEED") != "0":
        sys.stdout.flush()
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], {**os.environ, "PYTHONHASHSEED": "0"})


class Interposition:
    """Patches the standard library's time and random functions with simulated ones, between `enter` and `leave`.

    `adopt` names packages that import such functions directly (`from time import time`), and so must be patched too.
    """

    _collect_at_blocks = 0  # the number of allocated memory blocks at which the next full collection runs

    def __init__(self, loop: SimLoop, rng: RandomStream, clock: HostClock, adopt: Sequence[str]) -> None:
        self._loop = loop
        self._rng = rng
        self._clock = clock
        self._adopt = tuple(adopt)
        self._saved: list[tuple[Any, str, Any]] = []
        self._random_state: Any = None
        self._had_gc = False

    def _replace(self, owner: Any, name: str, value: Any) -> None:
        self._saved.append((owner, name, owner.__dict__[name]))
        setattr(owner, name, value)

    def enter(self) -> None:
        """Patch `time`, `random`, `os.urandom` and `uuid` to be deterministic, and disable automatic garbage collection."""
        self._had_gc = gc.isenabled()
        gc.disable()
        gc.freeze()  # existing garbage must not be finalized in the middle of the run
        for name, seconds in (("time", self._wall), ("monotonic", self._monotonic), ("perf_counter", self._monotonic)):
            self._replace(time, name, seconds)
            self._replace(time, name + "_ns", lambda seconds=seconds: int(seconds() * 1_000_000_000))
        self._replace(time, "clock_gettime", lambda clock: self._monotonic())
        self._replace(time, "sleep", self._loop.advance)
        self._random_state = random.getstate()
        random.seed(self._rng.getrandbits(64))
        self._replace(os, "urandom", self._rng.randbytes)
        self._replace(random, "_urandom", self._rng.randbytes)
        self._replace(random.Random, "seed", self._seed_function())
        self._replace(uuid, "_generate_time_safe", None)
        self._replace(uuid, "_node", 0x02_00_00_00_00_01)
        self._replace(uuid, "_last_timestamp", None)
        self._replace_in_adopted()

    def _replace_in_adopted(self) -> None:
        """Patch the names that the packages listed in `adopt` imported directly, as with `from time import time`."""
        replaced = [(value, getattr(owner, name)) for owner, name, value in self._saved if callable(value)]
        prefixes = tuple(package + "." for package in self._adopt)
        for module_name in sorted(name for name in sys.modules if (name + ".").startswith(prefixes)):
            module = sys.modules[module_name]
            for name, value in list(vars(module).items()):
                for original, replacement in replaced:
                    if value is original:
                        self._replace(module, name, replacement)

    def leave(self) -> None:
        """Restore the standard library's real time and random functions, and automatic garbage collection."""
        for owner, name, value in reversed(self._saved):
            setattr(owner, name, value)
        self._saved.clear()
        random.setstate(self._random_state)
        gc.unfreeze()
        if sys.getallocatedblocks() >= Interposition._collect_at_blocks:
            gc.collect()
            Interposition._collect_at_blocks = int(sys.getallocatedblocks() * _COLLECT_AT_GROWTH)
        if self._had_gc:
            gc.enable()

    def _host_clock(self) -> HostClock:
        incarnation = current_incarnation.get()
        return self._clock if incarnation is None else incarnation.clock

    def _wall(self) -> float:
        return self._host_clock().wall_ms() / 1000

    def _monotonic(self) -> float:
        return self._host_clock().monotonic()

    def _seed_function(self) -> Any:
        original, rng = random.Random.seed, self._rng

        def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
            original(self, rng.getrandbits(64) if a is None else a, version)

        return seed
