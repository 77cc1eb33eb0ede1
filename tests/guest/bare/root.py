"""Builds and caches the root file system of a bare machine, and the packages that the machine can install.

A machine has no internet. It sees an apt repository in /srv/apt and wheels and a Python in /srv/wheels, which apt, pip
and uv are set up to use.
Each cache entry is named after its inputs, and must not be changed. `python -m tests.guest.bare.root` fills the cache.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
from pathlib import Path

from tests.databases.postgres import programs
from tests.fleet import notes
from tests.guest import python_mirror
from tests.guest.image import CACHE, DEBIAN_13, EARLIER_REQUIREMENTS, ROOT, call, download

DEBIAN_PYTHON = "3.13"  # on which earlier releases run
RELEASE = "a4525bf9"  # 0.24.0
INSTALLED = "systemd-sysv,dbus,openssh-server,sudo,iproute2,procps,ca-certificates,kmod,tzdata,netbase"
AVAILABLE = "python3-venv nftables postgresql redis-server pgbouncer postgresql-17-pgvector memcached curl runc buildah netavark"
EXTRAS = ("backup", "dns")
# $1 is the root. The repository is built inside it, because only its own apt knows which dependencies are missing.
FILL_REPOSITORY = rf"""
chroot "$1" apt-get install -qq --download-only --no-install-recommends {AVAILABLE}
mkdir "$1/srv/apt"
cd "$1/srv/apt"
for package in ../../var/cache/apt/archives/*.deb; do
    name=$(dpkg-deb --field "$package" Package).deb
    mv "$package" "$name"
    dpkg-deb --field "$name"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$name" "$(stat -c %s "$name")" "$(sha256sum < "$name" | cut -c -64)"
done > Packages
digest=$(sha256sum < Packages | cut -c -64)
printf 'Date: %s\nSHA256:\n %s %s Packages\n' "$(date -Ru)" "$digest" "$(stat -c %s Packages)" > Release
"""
# Runs in the root. The masked units would change the host of a container, or only slow the boot down.
CONFIGURE = rf"""
rm -f /etc/resolv.conf /etc/ssh/ssh_host_* /etc/apt/sources.list.d/* /var/lib/dbus/machine-id
echo 'nameserver 127.0.0.1' > /etc/resolv.conf
echo 'deb [trusted=yes] file:/srv/apt ./' > /etc/apt/sources.list
printf '[global]\nno-index = true\nfind-links = /srv/wheels\ndisable-pip-version-check = true\n' > /etc/pip.conf
mkdir /etc/uv
printf '{python_mirror.UV_SETTINGS}' > /etc/uv/uv.toml
{python_mirror.LINK_SYSTEM_FILES}
useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
mkdir /srv/apt /srv/wheels
systemctl --quiet mask getty.target console-getty.service timers.target e2scrub_reap.service ldconfig.service \
    systemd-firstboot.service systemd-sysctl.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount \
    systemd-modules-load.service modprobe@.service systemd-remount-fs.service systemd-random-seed.service \
    systemd-pstore.service systemd-journald-audit.socket dev-hugepages.mount sys-kernel-config.mount sys-kernel-debug.mount \
    sys-kernel-tracing.mount sys-fs-fuse-connections.mount
"""


def cached(name, inputs, build):
    """Return the cache's folder for `inputs`. If it is missing, `build` fills an empty folder, which replaces outdated ones."""
    path = CACHE / f"bare-{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"bare-{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            for outdated in CACHE.glob(f"bare-{name}-*"):
                shutil.rmtree(outdated)
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                folder = Path(scratch, name)
                folder.mkdir()
                build(folder)
                folder.rename(path)
    return path


def _install_debian(folder):
    root = folder / "root"
    script = folder / "fill-repository.sh"
    script.write_text(FILL_REPOSITORY)
    options = ["--quiet", "--variant=apt", "--dpkgopt=force-unsafe-io", f"--include={INSTALLED}"]
    options.append(f'--customize-hook=sh -e {script} "$1"')
    subprocess.run(["unshare", "--mount", "mmdebstrap", *options, DEBIAN_13, root], stdin=subprocess.DEVNULL, check=True)
    (root / "srv/apt").rename(folder / "apt")
    call("chroot", root, "env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", CONFIGURE)


def debian():
    """Return a folder with the root file system in root/, and the apt repository in apt/."""
    return cached("debian", (DEBIAN_13, INSTALLED, FILL_REPOSITORY, CONFIGURE), _install_debian)


def _released_database_programs():
    """Return the versions of the packages with which the last release runs databases, or none without the history."""
    command = ["git", "show", f"{RELEASE}:src/loggos/databases/postgres/requirements.txt"]
    return re.findall(r"(?m)^\S+==\S+", subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout)


def wheels():
    """Return a folder with Python, and the dependencies of Loggos, of its extras `EXTRAS`, of databases and of examples/notes."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = [*project["dependencies"], *(each for extra in EXTRAS for each in project["optional-dependencies"][extra])]
    constraints = ROOT / "constraints.txt"
    pythons = (DEBIAN_PYTHON, python_mirror.PYTHON)
    others = [source.wheels(python) for source in (notes, programs) for python in pythons]
    earlier = (*EARLIER_REQUIREMENTS, "backports.zstd", *_released_database_programs())

    def fill(folder):
        for python in pythons:
            download(folder, python, "--constraint", constraints, *requirements)
        download(folder, DEBIAN_PYTHON, "--no-deps", *earlier)
        for wheel in (each for other in others for each in other.glob("*.whl")):
            shutil.copy(wheel, folder)
        python_mirror.fill(folder)

    return cached("wheels", (requirements, earlier, constraints.read_text(), others, python_mirror.INPUTS), fill)


def has_root_and_tools():
    return os.geteuid() == 0 and all(map(shutil.which, ("mmdebstrap", "ssh", "ssh-keygen", "nft")))


if __name__ == "__main__" and has_root_and_tools():
    debian()
    wheels()
