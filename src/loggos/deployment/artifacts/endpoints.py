"""The endpoints with which `apply` uploads a folder or an image, and learns which platforms the nodes have."""

from __future__ import annotations

from typing import Annotated, Final, TypedDict

import msgspec

from loggos.fleet.runner.interface import ContainerSupport
from loggos.fleet.specs.workloads import Image, WorkloadSpec
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight

ARCHIVE_BYTES_MAX: Final = 8 << 30  # the largest images with GPU libraries have about as much


class Chunk(Arguments, frozen=True):
    """A part of an archive. Without `data`, the call only asks how far the upload is."""

    sha256: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
    size_bytes: Annotated[int, msgspec.Meta(gt=0, le=ARCHIVE_BYTES_MAX)]
    offset: int = 0
    data: bytes = b""


class ForWorkload(Arguments, frozen=True):
    """The arguments of "image.targets"."""

    spec: WorkloadSpec


class ImageHost(msgspec.Struct, frozen=True):
    """A node's platform, such as "linux/amd64", and what its containers can do."""

    platform: str
    support: ContainerSupport


class ImageTargets(msgspec.Struct, frozen=True):
    """The result of "image.targets". `hosts` are the nodes that admit the workload; all have answered if it `is_complete`."""

    platform: str  # of the node that responded
    hosts: dict[int, ImageHost] = {}
    is_complete: bool = False
    pulled: list[Image] = []  # only of the workload's own revisions, since a submitter can give any archive any reference


class UploadProgress(TypedDict):
    """The result of "code.upload". Until the archive is stored, the client continues at `offset`."""

    is_stored: bool
    offset: int


class CodeTarget(TypedDict):
    """The result of "code.target": the fields of the agent's `fleet.code.lock.Target`."""

    python: str
    machine: str
    glibc: str


CODE_TARGET: Final = Endpoint("code.target", FleetRight.DEPLOY, Arguments, CodeTarget, level=5)
CODE_UPLOAD: Final = Endpoint("code.upload", FleetRight.DEPLOY, Chunk, UploadProgress, level=5)
IMAGE_TARGETS: Final = Endpoint("image.targets", FleetRight.DEPLOY, ForWorkload, ImageTargets, level=6)
