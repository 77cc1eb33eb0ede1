"""Puts the folder in which a project keeps its files on a volume, or warns that a restart loses them."""

from __future__ import annotations

import re
from typing import Final

from loggos.deployment.init.draft import WEB, Draft
from loggos.deployment.init.project import Project
from loggos.deployment.init.variables import COMPOSE_FILES, Variable

VOLUME: Final = "$LOGGOS_VOLUME_DATA"
# In a Dockerfile: a VOLUME, a `data` folder that it creates, or a variable whose value is /data.
_KEPT: Final = r"""(?m)^VOLUME[ \["']+([^\s"',\]]+)|\bmkdir\b[^&;\n]* ((?:\S*/)?data)(?!\S)|^ENV \w+[= ](/data)\b"""
_UPLOADS: Final = r"^MEDIA_ROOT\b|UPLOADS?_(FOLDER|DIR|PATH)|multer\.diskStorage|multer\(\{ *dest|SaveUploadedFile"


def _kept_folder(project: Project) -> tuple[str, str]:
    """Return the file that says where the project's container keeps data, and that folder. Both are "" if none does."""
    if found := re.search(_KEPT, project.texts("Dockerfile")):
        return "The Dockerfile", found[1] or found[2] or found[3]
    found = re.search(r":(\S*/app/(data|storage|uploads))\b", project.texts(*COMPOSE_FILES))
    return ("Compose", found[1]) if found else ("", "")


def variable(project: Project, variables: dict[str, Variable]) -> str:
    """Return the variable that tells the code where that folder is, or ""."""
    _, folder = _kept_folder(project)
    if not folder:
        return ""
    assignment = rf"""(?m)\b([A-Z_]+)[=: ] *["']?{re.escape(folder)}/?["']?(?!\S)"""
    names = re.findall(assignment, project.texts("Dockerfile", *COMPOSE_FILES))
    names += [name for name, read in variables.items() if re.fullmatch("DATA_(DIR|DIRECTORY|FOLDER|PATH)", read.purpose)]
    return next((name for name in names if name in variables), "")


def add_volume(draft: Draft, purpose: str) -> None:
    """Give the server its volume."""
    draft.put(f"service.{WEB}", "volumes", ["data"], purpose)
    draft.remark(f"service.{WEB}", "Keep one replica: each would have data of its own.")


def keep(draft: Draft, project: Project, name: str) -> None:
    """Point the variable `name` at a volume, unless `name` is "". Warn of the local files that a restart would lose."""
    uploads = project.mentions(_UPLOADS)
    if uploads and "UPLOAD" not in name and not draft.get("defaults", "bucket"):
        draft.warnings.append(
            f"{uploads} names a local folder for uploads, which each restart empties. If it is used, add `bucket` or `volumes`."
        )
    source, folder = _kept_folder(project)
    if name and draft.get(f"service.{WEB}", "command"):
        add_volume(draft, f"has the files below ${name}")
        draft.prefix_command(f"service.{WEB}", f"export {name}={VOLUME}")
        draft.add_variable(name, ".", f"for the build; {WEB} has its own")
        draft.guesses.append(f"{source} keeps data in {folder}, so ${name} is a volume of {WEB}. Releases interrupt the site.")
        return
    if source and folder not in str(draft.warnings):
        advice = f'Add volumes = ["data"], and keep those files in {VOLUME}'
        draft.warnings.append(f"{source} keeps data in {folder}, and each restart LOSES local files. {advice}.")
