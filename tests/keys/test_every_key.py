"""Every key in the reference of the configuration and the fleet file has a test of its effect, which effects.txt names."""

import re
from pathlib import Path

from tools.manual import configuration_page

TESTS = Path(__file__).parents[1]
WITHOUT_KEYS = ("A task's environment",)


def keys_of(page):
    """Yield the heading and the name of each key, except the settings that the page lists as having no effect."""
    for section in page.split("\n## ")[1:]:
        heading = section.partition("\n")[0].strip("`")
        if heading not in WITHOUT_KEYS:
            yield from ((heading, key) for key in re.findall(r"^\| `([^`]+)` \|(?!.*\| No effect: )", section, re.M))


def listed():
    """Yield the heading, the key and the test of each entry."""
    for section in Path(__file__).with_name("effects.txt").read_text("utf-8").split("\n## ")[1:]:
        heading, *lines = section.strip().splitlines()
        for *keys, test in map(str.split, lines):
            yield from ((heading, key, test) for key in keys)


def test_every_documented_key_has_a_test():
    fleet_file = (TESTS.parent / "docs/reference/fleet-file.md").read_text("utf-8")
    documented = {*keys_of(configuration_page.render()), *keys_of(fleet_file)}
    tested = {(heading, key) for heading, key, _ in listed()}
    assert sorted(documented - tested) == [], "write a test of each key's effect, and name it in tests/keys/effects.txt"
    assert sorted(tested - documented) == [], "tests/keys/effects.txt has keys that are not documented"


def test_the_listed_tests_exist():
    tests = [test.split("::") for test in sorted({test for *_, test in listed()})]
    assert not [(file, name) for file, name in tests if f"def {name}(" not in (TESTS / file).read_text("utf-8")]
