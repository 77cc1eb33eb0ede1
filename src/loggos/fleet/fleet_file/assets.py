"""Reads a service's key `assets` from a fleet file, the TOML file that declares an application.

A starting replica gets the static files of earlier deployments, so that pages which are still open in browsers keep working.
With `true`, the default, it gets the files whose names contain a hash. With a list of folders, it gets all files in those. With
`false`, it gets none.
"""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import each, parse_text, shown
from loggos.fleet.specs.workloads import WorkloadSpec

FOLDERS_MAX: Final = 16


def read_assets(section: Section, spec: WorkloadSpec) -> dict[str, object]:
    """Return the values of the specification's fields `drops_assets` and `asset_folders`, by name. Raises InputError."""
    if "assets" in section and not spec.routes:
        raise section.error("assets", "only a service with a route serves assets: add route, or remove assets")
    return section.get("assets", _parse_assets, default=_parse_assets(True))


def _parse_assets(value: object) -> dict[str, object]:
    folders = () if isinstance(value, bool) else each(_parse_folder)(value)
    if len(folders) > FOLDERS_MAX:
        raise InputError(f"names more than {FOLDERS_MAX} folders: name one that contains them")
    return {"drops_assets": not value, "asset_folders": tuple(sorted(set(folders)))}


def _parse_folder(value: object) -> str:
    path = PurePosixPath(parse_text(value))
    if path.is_absolute() or not path.parts or ".." in path.parts:
        raise InputError(f'{shown(value)} is not a folder within the code: write one such as "dist/assets", or false')
    return str(path)


def assets_words(spec: WorkloadSpec) -> str:
    """Return the key's value for `fleet show`."""
    return "none" if spec.drops_assets else ", ".join(spec.asset_folders)
