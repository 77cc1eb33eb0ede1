"""Uploads the folders and images of workloads from a user's machine, through the fleet's API."""

from __future__ import annotations

import hashlib
import os
import tarfile
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.app.fleet.code_api import ARCHIVE_BYTES_MAX
from loggos.app.fleet.code_store import archive_path
from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME, Member, digest_of, pack
from loggos.fleet.code.folder import list_folder
from loggos.fleet.code.lock import Locker, Target
from loggos.fleet.code.requirements import read_requirements
from loggos.fleet.workloads import Code, Image, WorkloadSpec
from loggos.lib.tabular.text import describe_error

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.fleet.fleet_file.reader import FleetFile

Report = Callable[[str], None]  # receives a line about each step that takes time

CHUNK_BYTES: Final = 704 << 10  # in base64, it fits into a request of 1 MiB
RETRY_S: Final = 20.0  # outlasts an election, or the restart of a node
CALL_TIMEOUT_S: Final = 60.0  # an agent may try the nodes' file servers for 30 s
RESTARTS_MAX: Final = 8  # of one upload, each because its agent has failed


def upload_sources(
    file: FleetFile, api: FleetClient, *, vendor: bool = False, report: Report = lambda _: None, is_dry_run: bool = False
) -> tuple[WorkloadSpec, ...]:
    """Upload what a fleet file's workloads need, and return their specifications with `code` or `image`. Raises InputError.

    With `vendor`, the wheels of the requirements are uploaded too. A dry run only computes the digests.
    """
    uploader = _Uploader(api, vendor, report, is_dry_run)
    folders: dict[Path | None, Code | None] = {None: None}
    images: dict[Path | None, Image | None] = {None: None}
    specs = []
    for spec in file.specs:
        source = file.sources[spec.name]
        try:
            if source.folder and source.folder not in folders:
                folders[source.folder] = uploader.folder(source.folder)
            if source.image and source.image not in images:
                images[source.image] = uploader.image(source.image)
        except InputError as error:
            raise file.error(spec.name, "image" if source.image else "code", str(error)) from None
        specs.append(replace(spec, code=folders[source.folder], image=images[source.image]))
    return tuple(specs)


def upload_folder(folder: Path, api: FleetClient, *, vendor: bool = False, report: Report = lambda _: None) -> Code:
    """Upload a folder with its locked requirements, unless the cluster has it already. Raises InputError."""
    return _Uploader(api, vendor, report).folder(folder)


def upload_image(path: Path, api: FleetClient, *, report: Report = lambda _: None) -> Image:
    """Upload an image archive, unless the cluster has it already. Raises InputError."""
    return _Uploader(api, False, report).image(path)


@dataclass(frozen=True, slots=True)
class _Uploader:
    api: FleetClient
    is_vendoring: bool
    report: Report
    is_dry_run: bool = False

    def folder(self, folder: Path) -> Code:
        members = list_folder(folder)
        requirements = read_requirements(folder)
        lock = ""
        with tempfile.TemporaryDirectory(prefix="loggos-code-") as name, Path(name, "code.tar").open("w+b") as archive:
            scratch = Path(name)
            if requirements.packages:
                locker = Locker(Target(**self.api.call("code.target", retry_s=RETRY_S)), os.environ, self.report)
                lock = locker.lock(requirements, is_saved=not self.is_dry_run)
                if self.is_vendoring:
                    wheels = scratch / WHEELS_NAME
                    wheels.mkdir()
                    lock = locker.vendor(requirements, lock, wheels)
                    members += [Member(f"{WHEELS_NAME}/{wheel.name}", wheel) for wheel in wheels.iterdir()]
                (scratch / LOCK_NAME).write_bytes(lock.encode())
                members.append(Member(LOCK_NAME, scratch / LOCK_NAME))
            pack(members, archive)
            sha256 = self._send(archive, f"{folder} ({len(members):,} file{'s' * (len(members) != 1)},")
        return Code(sha256, hashlib.sha256(lock.encode()).hexdigest() if lock else "")

    def image(self, path: Path) -> Image:
        try:
            if not tarfile.is_tarfile(path):
                raise InputError(f"{path} is not an image archive: write one with `docker save` or `podman save`")
            with path.open("rb") as file:
                sha256 = self._send(file, f"{path} (an image,")
        except (OSError, EOFError) as error:
            raise InputError(f"{path} cannot be read: {describe_error(error)}; `image` is the path of an archive") from error
        return Image(archive_path(sha256), sha256)

    def _send(self, file: IO[bytes], what: str) -> str:
        """Upload an archive from the offsets that the agent asks for, and return its digest."""
        size_bytes = file.seek(0, os.SEEK_END)
        what = f"{what} {size_bytes / (1 << 20):,.1f} MiB)"
        if size_bytes > ARCHIVE_BYTES_MAX:
            raise InputError(f"{what} is larger than {ARCHIVE_BYTES_MAX >> 30} GiB: keep data in Loggos files")
        sha256 = digest_of(file)
        offset = 0
        data = b""
        starts = 0
        while not self.is_dry_run:
            chunk = {"sha256": sha256, "size_bytes": size_bytes, "offset": offset, "data": data}
            progress = self.api.call("code.upload", timeout_s=CALL_TIMEOUT_S, retry_s=RETRY_S, **chunk)
            if progress["is_stored"]:
                break
            offset = file.seek(progress["offset"])
            data = file.read(min(CHUNK_BYTES, size_bytes - offset))
            starts += offset == 0
            if starts > RESTARTS_MAX or (not data and offset < size_bytes):
                raise InputError(f"the upload of {what} does not advance: check the nodes with `loggos status`, and try again")
            if offset == 0:
                self.report(f"Uploading {what}")
        return sha256
