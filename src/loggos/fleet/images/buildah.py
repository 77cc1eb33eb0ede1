"""Runs buildah on a store of its own, from a process that is root in mounts of its own. Methods raise InputError or OSError."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from loggos.base.errors import InputError
from loggos.base.system_packages import install_advice
from loggos.fleet.images.namespaces import user_ids
from loggos.fleet.images.registry import full_reference
from loggos.fleet.runner.containers import SYSTEM_PATH

# The node's variables that buildah gets. It passes those of an HTTP proxy on to the Dockerfile's commands, as Docker does.
NODE_VARIABLES: Final = re.compile(r"(?i:(https?|no)_proxy)|SSL_CERT_(FILE|DIR)|CONTAINERS_REGISTRIES_CONF")
MISSING: Final = f"buildah is not installed: {install_advice('buildah', 'netavark')}"
# How RUN is confined. A rootless runc accepts that it cannot create cgroups, so the command stays in those of its task.
_RUNNING: Final = ("--isolation=oci", "--runtime=runc", "--runtime-flag=rootless=true", "--network=host")
_ONE_USER: Final = (
    "The node does not run as root, so a build has only one user, and apt-get, chown and USER fail in it: "
    "for those, start Loggos with sudo, or set the node up with --install"
)
_CAUSE_CHARS_MAX: Final = 600  # buildah may print all of its own variables in the middle of an error
_REFUSAL: Final = re.compile("unauthorized|access to the resource is denied|authentication required")
_LOOPBACK_REGISTRY: Final = re.compile(r"\b(?:localhost|127(?:\.\d+){3}):\d+(?=/)")
_NAMED_IMAGE: Final = re.compile(r"STEP \d+/\d+: (?:FROM (\S+)|.*?\bfrom=([^\s,]+))")


def find_buildah() -> str | None:
    """Return the path of buildah, if it is installed."""
    return shutil.which("buildah", path=f"{SYSTEM_PATH}:{os.environ.get('PATH', '')}")


class Buildah:
    """`cache` keeps the images and the cache mounts between builds, and `scratch` is an empty folder for one build."""

    def __init__(self, cache: Path, scratch: Path) -> None:
        program = find_buildah()
        if program is None:
            raise InputError(MISSING)
        self._scratch = scratch
        self._command = [program, f"--root={cache / 'store'}", f"--runroot={cache / 'run'}", "--storage-driver=overlay"]
        if user_ids() == 1:
            self._command.append("--storage-opt=overlay.ignore_chown_errors=true")
        self._variables = {name: value for name, value in os.environ.items() if NODE_VARIABLES.fullmatch(name)} | {
            "PATH": SYSTEM_PATH,
            "HOME": str(scratch),
            "XDG_RUNTIME_DIR": str(scratch),
            "TMPDIR": str(cache / "tmp"),  # which has the cache mounts
            "REGISTRY_AUTH_FILE": str(scratch / "logins.json"),
            # Buildah then enters no further user namespace, and keeps its own files below HOME.
            "_CONTAINERS_USERNS_CONFIGURED": "done",
            "_CONTAINERS_ROOTLESS_UID": "1",
        }

    def configure_registries(self, logins: Mapping[str, str], text: str) -> None:
        """Give buildah each registry's login in base64, and Docker's defaults for the registries that `text` names."""
        Path(self._variables["REGISTRY_AUTH_FILE"]).write_text(
            json.dumps({"auths": {registry: {"auth": login} for registry, login in logins.items()}}), "utf-8"
        )
        lines = ['unqualified-search-registries = ["docker.io"]']
        lines += [f'[[registry]]\nlocation = "{host}"\ninsecure = true' for host in set(_LOOPBACK_REGISTRY.findall(text))]
        path = self._scratch / ".config/containers/registries.conf.d/loggos.conf"
        path.parent.mkdir(parents=True)
        path.write_text("\n".join(lines), "utf-8")

    def run(self, *arguments: str) -> str:
        """Run a command that prints little, and return its output."""
        Path(self._variables["TMPDIR"]).mkdir(exist_ok=True)
        done = subprocess.run([*self._command, *arguments], env=self._variables, capture_output=True, check=False)
        if done.returncode:
            raise InputError(_cause(done.stderr.decode(errors="replace").splitlines()))
        return done.stdout.decode()

    def version(self) -> tuple[int, ...]:
        """Return buildah's version, such as (1, 39, 3)."""
        return tuple(map(int, re.findall(r"\d+", self.run("--version").split()[2])[:3]))

    def digests(self) -> dict[str, str]:
        """Return the digest of each image that was pulled into the store, by its full name."""
        images = json.loads(self.run("images", "--json")) or ()
        return {name: image["digest"] for image in images for name in image["names"] or ()}

    def build(self, options: Sequence[str], log: Callable[[str], None]) -> tuple[str, list[str]]:
        """Build an image, and return its id and the full names of the images and stages that its steps have named."""
        id_file = self._scratch / "image-id"
        command = [*self._command, "build", "--layers", "--format=docker", f"--iidfile={id_file}", *_RUNNING, *options]
        named: list[str] = []
        last_lines: list[str] = []
        with subprocess.Popen(command, env=self._variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            assert process.stdout is not None
            for line in (each.decode(errors="replace").rstrip() for each in process.stdout):
                log(line)
                last_lines = [*last_lines[-20:], line]
                found = _NAMED_IMAGE.search(line)
                named += [full_reference(found[1] or found[2])] if found else []
        if process.returncode and user_ids() == 1:
            raise InputError(f"{_cause(last_lines)}. {_ONE_USER}")
        if process.returncode:
            raise InputError(_cause(last_lines))
        return id_file.read_text("ascii"), named

    def export(self, image_id: str, left_out: Collection[str]) -> tuple[Path, list[Path]]:
        """Return the files of an image's configuration and compressed layers. A layer whose diff id is `left_out` is empty."""
        layout = self._scratch / "layout"
        blobs = layout / "blobs/sha256"
        blobs.mkdir(parents=True)
        for diff_id in left_out:
            (blobs / diff_id).touch()  # Buildah copies no layer that the destination seems to have.
        self.run("push", "--quiet", "--compression-format=zstd", "--format=oci", image_id, f"oci:{layout}")

        def path_of(descriptor: Mapping[str, Any]) -> Path:
            return blobs / str(descriptor["digest"]).removeprefix("sha256:")

        manifest = json.loads(path_of(json.loads((layout / "index.json").read_bytes())["manifests"][0]).read_bytes())
        return path_of(manifest["config"]), [path_of(each) for each in manifest["layers"] or ()]


def _cause(lines: Sequence[str]) -> str:
    """Return buildah's error among its last lines."""
    first = next((index for index, line in reversed(list(enumerate(lines))) if line.startswith("Error: ")), len(lines) - 1)
    cause = " ".join(" ".join(lines[first:]).split()).removeprefix("Error: ") or "buildah has ended without a message"
    cause = re.sub(r"while running runtime: exit status (\d+)", r"it has exited with code \1", cause)
    if len(cause) > _CAUSE_CHARS_MAX:
        cause = f"{cause[: _CAUSE_CHARS_MAX // 2]} … {cause[-_CAUSE_CHARS_MAX // 2 :]}"
    if missing := re.search(r'building at (STEP ".*?"): checking on sources .*(copier: stat: .*|no such file.*)', cause):
        return f"{missing[1]} finds no such file: check the context, its ignore files, and the files that are held back"
    if _REFUSAL.search(cause):
        return f"{cause}. Check the image's name, and for a private one set `logins` in the table `dockerfile`"
    return cause
