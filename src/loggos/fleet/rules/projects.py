"""Decides whether two folders are the same project, so that one never replaces the other's workloads by mistake.

No single property survives a fresh clone, a shallow checkout, a move and an edit. So a project has several kinds of marks, any of
which may be missing, and the strongest evidence decides. This guards against mistakes; grants guard against people.
"""

from __future__ import annotations

from enum import StrEnum

from loggos.fleet.state.applications import Project


class Mark(StrEnum):
    """A kind of evidence. The first two include the folder's path within its repository."""

    REMOTE = "remote"  # of git
    HISTORY = "history"  # the first commits
    NAME = "name"  # of the package
    LOCATION = "location"  # the host and the path
    ROUTE = "route"
    FOLDER = "folder"  # the last part of the path that tells projects apart
    FILE = "file"  # the fleet file's name
    LAYOUT = "layout"  # a sample of the paths of its files
    CONTENT = "content"  # a sample of its files, and the commands of the workloads that have none


def is_same_project(owner: Project, other: Project) -> bool:
    """Return whether `other` may replace what `owner` has applied."""
    old, new = dict(owner.marks), dict(other.marks)
    shared = {kind: len(set(old[kind]) & set(new[kind])) for kind in Mark if old.get(kind) and new.get(kind)}
    same = {kind for kind, count in shared.items() if count}
    different = shared.keys() - same
    is_other_repository = bool(different & {Mark.REMOTE, Mark.HISTORY})
    if Mark.FILE in different and different & {Mark.ROUTE, Mark.LAYOUT}:  # such as staging beside production
        return False
    if Mark.REMOTE in same or {Mark.HISTORY, Mark.LOCATION} <= same:
        return True
    if Mark.ROUTE in same and same & {Mark.HISTORY, Mark.NAME}:
        return True
    if Mark.NAME in different:  # it was renamed, or a CI job has put another project at the same path
        return Mark.LOCATION in same and not is_other_repository and Mark.ROUTE not in different
    if Mark.HISTORY in same:  # unless both began as one template
        return not {Mark.REMOTE, Mark.ROUTE} <= different
    if is_other_repository:
        return False
    if same & {Mark.LOCATION, Mark.ROUTE}:  # unless other files have come with another path or route
        return Mark.NAME in same or not (Mark.LAYOUT in different and different & {Mark.FOLDER, Mark.ROUTE})
    is_alike = 2 * shared.get(Mark.CONTENT, 0) > min(len(old.get(Mark.CONTENT, ())), len(new.get(Mark.CONTENT, ())))
    if Mark.ROUTE in different:
        return Mark.NAME in same and (is_alike or Mark.FOLDER in same)
    return is_alike or bool(same & {Mark.NAME, Mark.FOLDER})


def merged(owner: Project, same: Project) -> Project:
    """Return the project as it is, with the kinds of marks that only an earlier folder had, such as a full history."""
    return Project(same.label, tuple(sorted((dict(owner.marks) | dict(same.marks)).items())))
