"""An application's caches of downloads and compiled packages on one node: one for uv, and one for its build command.

The caches are the folders that package managers and compilers reuse from one build to the next. This module points the tools at
a cache, limits its size, and removes it with its application.
"""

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

CACHE_BYTES_MAX: Final = 2 << 30  # A cache that is larger after a use is emptied.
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
# What these tools download is needed when the task runs. By default it would follow XDG_CACHE_HOME into the cache, so these
# variables keep it in the build's own folder.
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
            # The exclusive lock is refused while another build still uses the cache.
            with suppress(BlockingIOError):
                fcntl.flock(guard, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if sum(status.st_blocks * _BLOCK_BYTES for _, _, status in walk(cache)) > bytes_max:
                    remove_tree(cache)


def remove_cache(node_cache: Path, application: str) -> None:
    """Remove an application's caches and Python environments from a node. This blocks.

    It is for nodes that run all tasks as one Unix user. Elsewhere, the caches are removed with the application's own user
    account.
    """
    # The folders are renamed before the slow deletion, because another application may soon use the same name.
    removed = node_cache / CACHES / f"removed.{os.urandom(8).hex()}"
    with suppress(OSError):
        (node_cache / CACHES / application).rename(removed)
        for path in Environments(node_cache / "environments").paths_of(application):
            path.rename(removed / path.name)
    remove_tree(removed)
