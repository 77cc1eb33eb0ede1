"""What is uploaded of a git repository."""

import pytest

from loggos.fleet.code.folder import HELD_BACK_NAMED, list_folder
from tests.fleet.code.projects import write_files
from tests.fleet.fleet_file.test_commit import git


def listed(folder, tracked, untracked=()):
    """Return the names of the uploaded files other than ignore files, and the notes."""
    git(write_files(folder, tracked), "init")
    git(folder, "add", "--force", ".")
    write_files(folder, dict.fromkeys(untracked, ""))
    notes = []
    return [each.name for each in list_folder(folder, report=notes.append) if "ignore" not in each.name], notes


def test_a_gitignore_applies_only_to_untracked_files(tmp_path):
    tracked = {".gitignore": "version.py\nbuild/\n*.log", "version.py": "", "build/é [1].js": "", "build/deep/kept.css": ""}
    names, notes = listed(tmp_path, tracked, ["added.py", "run.log", "build/other.js", "build/deep/other.css"])
    assert (names, notes) == (["added.py", "build/deep/kept.css", "build/é [1].js", "version.py"], [])


def test_a_project_in_a_subfolder_has_its_own_tracked_files(tmp_path):
    listed(tmp_path, {".gitignore": "version.py", "version.py": "", "a/version.py": ""}, ["a/b/version.py"])
    assert [each.name for each in list_folder(tmp_path / "a")] == ["version.py"]


def test_a_loggosignore_leaves_out_a_tracked_file_without_a_note(tmp_path):
    assert listed(tmp_path, {".loggosignore": "docs/\n.env.test", "docs/a.md": "", ".env.test": "", "a.py": ""}) == (["a.py"], [])


@pytest.mark.parametrize("ignored", ["", ".env*"])
def test_a_tracked_file_that_is_held_back_is_named_with_a_remedy_that_works(tmp_path, ignored):
    tracked = {".gitignore": ignored, "web/.env.production": "", "__pycache__/a.pyc": ""}
    names, (*untracked, note) = listed(tmp_path, tracked, [".env"])
    assert [each.split(". ")[0] for each in untracked] == ([] if ignored else ["Note: .env is not uploaded"])
    assert names == [] and "web/.env.production is committed, but not uploaded" in note
    line = note.split("add the line ")[1].split()[0]
    assert listed(tmp_path, {".loggosignore": line})[0] == ["web/.env.production"]


def test_many_files_that_are_held_back_are_counted(tmp_path):
    _, notes = listed(tmp_path, {f".env.{number}": "" for number in range(HELD_BACK_NAMED + 5)})
    assert len(notes) == HELD_BACK_NAMED + 1 and "5 further ones" in notes[-1]


def test_reading_a_repository_runs_none_of_its_programs(tmp_path):
    listed(tmp_path, {"a.py": ""})
    git(tmp_path, "config", "core.fsmonitor", "touch ran")
    assert [each.name for each in list_folder(tmp_path)] == ["a.py"]
    assert not (tmp_path / "ran").exists()


def test_an_ignored_link_that_leads_outside_is_named_and_fails_no_upload(tmp_path):
    (tmp_path / "media").symlink_to("/srv/media")
    names, (note,) = listed(tmp_path, {".gitignore": "media"})
    assert names == [] and "a link to a place outside" in note
