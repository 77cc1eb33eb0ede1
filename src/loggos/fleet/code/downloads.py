"""An application's caches of downloads and compiled packages on one node: one for uv, and one for its build command."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from loggos.fleet.code.environments import Environments
from loggos.fleet.code.request import CACHES
from loggos.fleet.runner.trees import remove_tree, walk

CACHE_BYTES_MAX: Final = 2 << 30  # of each cache, between two uses
_BLOCK_BYTES: Final = 512  # the unit of st_blocks
# The variables that name a tool's cache, each with its folder within ours.
_CACHED: Final = {
    "XDG_CACHE_HOME": "xdg",  # also of pip, uv, Yarn 1 and node-gyp
    "npm_config_cache": "npm",
    "BUN_INSTALL_CACHE_DIR": "bun",
    "GOMODCACHE": "go-modules",
    "GOCACHE": "go-build",
}
_PNPM: Final = {"npm_config_package_import_method": "clone-or-copy"}  # With hard links, a task could change the cache.
# What these tools download is needed when the task runs, so it stays in the folder although it follows XDG_CACHE_HOME.
_KEPT: Final = {
    "PLAYWRIGHT_BROWSERS_PATH": ".cache/ms-playwright",
    "HF_HOME": ".cache/huggingface",
    "TORCH_HOME": ".cache/torch",
    "COREPACK_HOME": ".cache/node/corepack",
}


def cache_variables(cache: Path, work: Path) -> dict[str, str]:
    """Return the variables that make the tools of a build in the folder `work` use a cache."""
    variables = {name: str(cache / folder) for name, folder in _CACHED.items()}
    if any(work.glob("pnpm-lock.yaml")) or any(work.glob("*/pnpm-lock.yaml")):  # npm warns of settings that it does not know
        variables |= {"npm_config_store_dir": str(cache / "pnpm"), **_PNPM}
    return variables | {name: str(work / folder) for name, folder in _KEPT.items()}


@contextmanager
def using(cache: Path, bytes_max: int = CACHE_BYTES_MAX) -> Iterator[Path]:
    """Yield a cache's folder under a shared lock. The last user to leave empties the cache if it is too large.

    The whole cache is removed, since only each tool knows which of its files it can lose.
    """
    cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with cache.with_suffix(".lock").open("a") as guard:
        fcntl.flock(guard, fcntl.LOCK_SH)
        try:
            yield cache
        finally:
            with suppress(BlockingIOError):
                fcntl.flock(guard, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if sum(status.st_blocks * _BLOCK_BYTES for _, _, status in walk(cache)) > bytes_max:
                    remove_tree(cache)


def remove_cache(node_cache: Path, application: str) -> None:
    """Remove an application's caches and environments from a node whose tasks have no accounts. This blocks."""
    removed = node_cache / CACHES / f"removed.{os.urandom(8).hex()}"  # first, since the name may soon be used again
    with suppress(OSError):
        (node_cache / CACHES / application).rename(removed)
        for path in Environments(node_cache / "environments").paths_of(application):
            path.rename(removed / path.name)
    remove_tree(removed)
