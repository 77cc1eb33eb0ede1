"""Locks, elections, configuration and membership for Python, on Loggos and on Apache ZooKeeper.

    import loggos

    with loggos.connect("127.0.0.1:2181") as cluster, cluster.lock("/locks/report", timeout=30) as held:
        held.check()  # LockLost as soon as the lock is not surely held

`connect()` gives all recipes; `connect_async()` has them for asyncio. `loggos.balance` and `loggos.testing` stand beside it.
The manuals are docs/guides/coordination.md and docs/guides/recipes.md; that of `@loggos.job` is docs/guides/jobs.md.
"""

# All that `loggos.client` names can be had from here. This module must stay cheap to import, so the client is loaded when it is
# first asked for (PEP 562): `import loggos` costs nothing on a node.

from __future__ import annotations

import sys
from importlib import import_module

from loggos.base.moved_modules import MovedModuleFinder

__version__ = "0.2.0"
__released__ = "2026-12-26"  # the day of this version, changed together with it

sys.meta_path.insert(0, MovedModuleFinder())

TYPE_CHECKING = False  # but for type checkers; `typing` takes longer to import than all that a process needs to hear signals
if TYPE_CHECKING:
    from typing import Any

    from loggos.client import *  # noqa: F403
    from loggos.jobs.model import job as job
    from loggos.jobs.records import JobError as JobError
else:

    def __getattr__(name: str) -> Any:
        if name == "__all__":
            return ["__version__", *import_module("loggos.client").__all__]
        if name in ("job", "JobError"):
            return getattr(import_module("loggos.jobs.model"), name)
        if not name.startswith("__") and name in (client := import_module("loggos.client")).__all__:
            return getattr(client, name)
        raise AttributeError(f"module 'loggos' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted(__getattr__("__all__"))
