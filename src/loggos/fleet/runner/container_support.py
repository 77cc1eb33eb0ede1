"""Finds out whether a runner can start containers, so that `apply` can say why not."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from loggos.base.system_packages import install_advice
from loggos.fleet.runner import kernel
from loggos.fleet.runner.containers import find_runc
from loggos.fleet.runner.interface import ContainerSupport


def container_support(has_accounts: bool) -> ContainerSupport:
    """Return what the calling runner's containers can do."""
    if not kernel.IS_LINUX:
        return ContainerSupport("containers need Linux")
    if find_runc() is None:
        return ContainerSupport(f"runc is not installed: {install_advice('runc')}")
    is_root = os.geteuid() == 0
    if is_root and not has_accounts:
        return ContainerSupport("" if _can_unshare(0) else "its runner may not create namespaces, as within a container")
    if not _can_unshare(kernel.CLONE_NEWUSER):
        sysctls = "user.max_user_namespaces must be above 0, and on Ubuntu kernel.apparmor_restrict_unprivileged_userns 0"
        return ContainerSupport(f"its runner may not use user namespaces: the sysctl {sysctls}")
    port_min = 1024
    with suppress(OSError):
        port_min = int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_bytes())
    return ContainerSupport(has_one_user=not is_root, port_min=port_min)


def _can_unshare(first: int) -> bool:
    """Try it in two steps, because AppArmor grants a user namespace and then denies its capabilities."""
    child = kernel.fork_with_signals_blocked()
    if child == 0:
        os._exit(bool(kernel.libc.unshare(first) or kernel.libc.unshare(kernel.CLONE_NEWNS | kernel.CLONE_NEWPID)))
    return os.waitpid(child, 0)[1] == 0
