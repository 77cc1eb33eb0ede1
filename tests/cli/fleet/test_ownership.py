"""One project never replaces another's workloads unasked, and every copy of a project is still that project."""

import shutil
import subprocess

import pytest

from loggos.fleet.fleet_file.identity import project_of
from loggos.fleet.fleet_file.reader import read_fleet_file
from loggos.fleet.rules.projects import is_same_project
from tests.cli.fleet.kit import DEFAULTS


def project(folder, text, *, name="", route=""):
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "fleet.toml").write_text('[service.web]\ncommand = "python app.py"\n' + (route and f'route = "{route}"'))
    (folder / "app.py").write_text(text)
    if name:
        (folder / "pyproject.toml").write_text(f'[project]\nname = "{name}"')
    return folder


def git(folder, *words):
    settings = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *settings, *words], cwd=folder, check=True, capture_output=True)


def commit(folder):
    for words in ("init",), ("add", "."), ("commit", "-m", "Change"):
        git(folder, *words)


def is_same(first, second):
    return is_same_project(*(project_of(read_fleet_file(each)) for each in (first, second)))


@pytest.mark.parametrize("mark", ["name", "route"])
def test_a_name_or_a_route_tells_projects_apart(tmp_path, mark):
    shop = project(tmp_path / "shop/backend", "1", **{mark: "shop"})
    assert is_same(shop, project(tmp_path / "moved", "2", **{mark: "shop"}))
    assert not is_same(shop, project(tmp_path / "blog/backend", "1", **{mark: "blog"}))


def test_bare_folders_are_compared_by_their_files(tmp_path):
    shop = project(tmp_path / "shop", "shop")
    assert is_same(shop, shutil.copytree(shop, tmp_path / "copy"))
    assert not is_same(shop, project(tmp_path / "blog", "blog"))


@pytest.mark.parametrize("name", ["", "app"])
def test_usual_names_and_files_are_no_evidence(tmp_path, name):
    shop, blog = (project(tmp_path / each / "backend", each, name=name) for each in ("shop", "blog"))
    for folder in shop, blog:
        for file in "requirements.txt", "Procfile", ".python-version", "LICENSE":
            (folder / file).write_text("the same")
    assert not is_same(shop, blog)
    assert is_same(shop, project(tmp_path / "elsewhere/shop/backend", "edited", name=name))


@pytest.mark.parametrize("key", ["code", "route"])
def test_two_files_of_one_folder_do_not_replace_each_other(tmp_path, key):
    for name in "shop", "blog":
        project(tmp_path / name, name)
        (tmp_path / f"{name}.toml").write_text(f'[service.web]\ncommand = "python app.py"\n{key} = "{name}"')
    commit(tmp_path)
    assert not is_same(tmp_path / "shop.toml", tmp_path / "blog.toml")
    assert is_same(tmp_path / "shop.toml", shutil.copy(tmp_path / "shop.toml", tmp_path / "renamed.toml"))


@pytest.mark.parametrize(("folder", "route"), [("shop", "blog"), ("blog", "shop")])
def test_a_path_or_a_route_alone_does_not_outweigh_unrelated_files(tmp_path, folder, route):
    shop = project_of(read_fleet_file(project(tmp_path / "shop", "1", route="shop")))
    blog = project(tmp_path / folder, "2", route=route)
    assert is_same_project(shop, project_of(read_fleet_file(blog)))
    (blog / "app.py").rename(blog / "blog.py")
    assert not is_same_project(shop, project_of(read_fleet_file(blog)))


def test_clones_are_the_same_project_and_other_folders_of_the_repository_are_not(tmp_path):
    origin = tmp_path / "origin"
    shop = project(origin / "shop", "1", route="shop")
    commit(origin)
    blog = project(origin / "blog", "1")
    commit(origin)
    git(tmp_path, "clone", str(origin), "clone")
    git(tmp_path, "clone", "--depth=1", origin.as_uri(), "shallow")
    assert is_same(shop, project(tmp_path / "clone/shop", "2", route="other"))
    assert is_same(shop, tmp_path / "shallow/shop") and not is_same(shop, blog)
    git(origin, "remote", "add", "origin", "git@git.example.org:team/Sites.git")
    git(tmp_path / "shallow", "remote", "set-url", "origin", "https://ci:token@git.example.org/team/sites")
    assert is_same(shop, project(tmp_path / "shallow/shop", "2", route="other"))


@pytest.mark.process
@pytest.mark.parametrize(("header", "name"), [("", "owned"), ('[application]\nname = "owning"', "owning")])
def test_apply_replaces_another_project_only_when_asked(fleet, loggos, tmp_path, header, name):
    shop, blog = (project(tmp_path / each, "", name=each) for each in ("shop", "blog"))
    for folder in shop, blog:
        (folder / "fleet.toml").write_text(
            f'{header}\n[task.owned]\ncommand = "echo {folder.name}"\ncron = "0 0 1 1 *"\n{DEFAULTS}'
        )
    fleet.apply(*read_fleet_file(shop).specs)  # without an owner, as 0.7.0 has stored it
    loggos("fleet", "apply", str(shop))
    assert "unchanged, revision 1" in loggos("fleet", "apply", str(shutil.copytree(shop, tmp_path / "copy"))).text
    refused = loggos("fleet", "apply", str(blog), code=None)
    assert refused.code and "belongs to another project, shop" in refused.text
    assert "revision 2" in loggos("fleet", "apply", str(blog), "--replace").text
    assert "another project, blog" in loggos("fleet", "apply", str(shop), code=None).text
    loggos("fleet", "stop", name, "--remove", "--yes")
    loggos("fleet", "apply", str(shop))
    loggos("fleet", "stop", name, "--remove", "--yes")
