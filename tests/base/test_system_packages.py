"""The names of Debian packages, and the advice on installing them."""

import sys

import pytest

from loggos.base.system_packages import install_advice, is_package_name, missing_packages
from loggos.machines.systemd.versions import VERSIONS


@pytest.mark.parametrize("name", ["g++", "7zip", "libpq5", "python3.13-dev", "postgresql-17-postgis-3"])
def test_debians_names_are_accepted(name):
    assert is_package_name(name)


@pytest.mark.parametrize(
    "text", ["", "a", "-y", "git-", "Git", "git\n", "a b", "git;id", "git=1", "git/sid", "git:i386", "./a.deb", "gi*", "?all"]
)
def test_options_patterns_and_suffixes_of_apt_are_no_names(text):
    assert not is_package_name(text)


def test_the_advice_suits_the_way_in_which_the_node_was_installed(tmp_path):
    by_setup = str(VERSIONS / "0.25.0-0123456789ab/lib/loggos/base/system_packages.py")
    by_hand = str(tmp_path / "loggos/base/system_packages.py")
    apt, no_apt = sys.executable, str(tmp_path / "apt-get")
    assert install_advice("nodejs", "npm", code=by_setup, apt=apt) == "run `loggos setup --package nodejs,npm`"
    assert install_advice("nodejs", "npm", code=by_hand, apt=apt) == "run `sudo apt install nodejs npm` on every node"
    assert install_advice("git", code=by_setup, apt=no_apt) == "install what Debian calls git on every node"
    assert install_advice("git", without_apt="use dnf", apt=no_apt) == "use dnf"


def test_only_a_fully_installed_package_counts(tmp_path):
    states = {"held": "hold ok installed", "removed": "deinstall ok config-files", "cut": "install reinstreq half-installed"}
    states["git"] = "install ok installed"
    (tmp_path / "status").write_text("".join(f"Package: {name}\nEssential: no\nStatus: {states[name]}\n\n" for name in states))
    assert missing_packages([*states, "gi"], str(tmp_path / "status")) == ["removed", "cut", "gi"]
    assert missing_packages(["git"], str(tmp_path / "absent")) is None
