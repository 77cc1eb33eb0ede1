"""A mirror of local folders loses nothing when a link or a mount gives a file or folder a second name."""

import shutil

import pytest

from loggos.base.errors import ClientError
from loggos.cli.fs.main import main


@pytest.fixture
def source(tmp_path):
    for version in ("v1", "v2"):
        (tmp_path / "source" / version).mkdir(parents=True)
        (tmp_path / "source" / version / "f").write_text(version)
    return tmp_path / "source"


@pytest.fixture
def target(source, tmp_path):
    return shutil.copytree(source, tmp_path / "target")


def mirror(source, target, *flags):
    return main(["mirror", *flags, str(source), str(target)])


@pytest.mark.parametrize(("linked", "below"), [("data", ""), ("", ""), ("data", "data/absent/deeper")])
def test_folders_that_overlap_under_other_paths_are_refused(source, target, linked, below):
    """A bind mount needs privileges. A link in the source gives a folder a second path in the same way."""
    (target / "data").mkdir()
    (target / "data/f").write_text("only copy")
    (source / "link").symlink_to(target / linked)
    with pytest.raises(ClientError, match="through a mount or a symbolic link"):
        mirror(source, target / below, "--delete")
    assert [path.name for path in (target / "data").iterdir()] == ["f"]


def test_a_folder_that_is_shared_under_the_same_name_is_left_alone(source, target):
    shutil.rmtree(source / "v1")
    (source / "v1").symlink_to(target / "v1")
    assert mirror(source, target, "--delete") == 0
    assert (target / "v1/f").read_text() == "v1"


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_link_in_the_target_does_not_overwrite_the_folder_that_it_leads_to(source, target, tmp_path, side, capsys):
    (source / "current").symlink_to("v2")
    (target / "current").symlink_to(tmp_path / side / "v1")
    assert mirror(source, target) == 1
    assert "current links to another directory" in capsys.readouterr().err
    assert mirror(source, target, "--delete", "--dry-run") == 0 and (target / "current").is_symlink()
    assert mirror(source, target, "--delete") == 0
    assert [path.read_text() for path in (source / "v1/f", target / "v1/f", target / "current/f")] == ["v1", "v1", "v2"]


def test_a_link_to_another_disk_receives_its_files(source, target, tmp_path):
    (tmp_path / "disk").mkdir()
    shutil.rmtree(target / "v1")
    (target / "v1").symlink_to(tmp_path / "disk")
    assert mirror(source, target, "--delete") == 0
    assert (tmp_path / "disk/f").read_text() == "v1"


def test_a_link_to_a_surplus_file_does_not_count_as_a_copy(source, target):
    (source / "v1/f").rename(source / "latest")
    (target / "latest").symlink_to("v1/f")
    assert mirror(source, target, "--delete") == 0
    assert (target / "latest").read_text() == "v1"
