"""Listings equal a sorted list of the keys, and a page costs the same in a bucket of any size."""

import cProfile
import random

import pytest

from loggos.client.files.atomic_write import temporary_path
from loggos.files.commands import BeginUpload, Caller, SetPermission
from loggos.files.errors import FilesError
from loggos.files.limits import LISTING_HIDDEN_MAX
from loggos.files.namespace.tree import InodeTree
from loggos.files.objects.keys import key_problem
from loggos.files.objects.listing import Listing, Query
from loggos.files.path_grants import PathGrants
from loggos.security.grants import Grant, Operation, Principal, ResourceType
from tests.files.namespace.kit import NEW, SUPER
from tests.files.objects.kit import WithBucket
from tests.scale import SCALE

LETTERS = "aaaa//-.0~éè😀"  # below and above the slash, and of several bytes


class FullLeaves(WithBucket):
    TREE = InodeTree


def word(draws, longest):
    return "".join(draws.choices(LETTERS, k=draws.randint(0, longest)))


def expected(keys, prefix, delimiter, after):
    """Return what S3 lists, as (text, whether it is a common prefix). Code points sort like their UTF-8."""
    found = set()
    for key in keys:
        if key.startswith(prefix):
            head, cut, _ = key[len(prefix) :].partition(delimiter or "\0")
            found.add((prefix + head + cut, bool(cut)))
    return sorted(each for each in found if each[0] > after)


@pytest.mark.parametrize("seed", range(12 * SCALE))
def test_pages_equal_the_sorted_keys(seed):
    draws = random.Random(seed)
    machine = WithBucket()
    keys = {key for key in [word(draws, 7) for _ in range(300)] if not key_problem(key) and machine.put(key) == 1}
    for key in draws.sample(sorted(keys), len(keys) // draws.randint(2, 9)):
        machine.delete(key)
        keys.remove(key)
    for _ in range(60):
        query = {"prefix": word(draws, 2), "delimiter": draws.choice(["", "/", word(draws, 2)])}
        after = draws.choice(["", query["prefix"] + word(draws, 4)])
        wanted = expected(keys, after=after, **query)
        while after is not None:
            limit = draws.randint(1, 20)
            objects, prefixes, after = machine.page(after=after, limit=limit, steps=draws.randint(1, 30), **query)
            assert [each.key for each in objects] == [text for text, is_prefix in wanted[:limit] if not is_prefix]
            assert prefixes == [text for text, is_prefix in wanted[:limit] if is_prefix]
            del wanted[:limit]
            assert (after is None) == (not wanted)


def test_a_key_that_stays_is_listed_once_while_others_change():
    draws = random.Random(0)
    machine = WithBucket()
    staying = sorted(f"{number % 7}/{number}" for number in range(100))
    machine.fill(staying)
    listing = Listing(machine, SUPER, None, Query("bucket"))
    while (page := listing.advance(2)) is None:
        for _ in range(5):
            draws.choice([machine.put, machine.delete])(f"{draws.choice(staying)}x/x")
    assert [each.key for each in page.objects if "x" not in each.key] == staying


def grants_of(*grants):
    made = [Grant("user:bob", ResourceType.FILE, path, Operation.ALL, is_prefix=True, is_deny=deny) for path, deny in grants]
    return PathGrants(Principal("bob", grants=tuple(made)))


def calls(machine, **query):
    with cProfile.Profile() as profile:
        assert machine.keys(limit=300, **query)
    return sum(each.callcount for each in profile.getstats())


def test_the_work_for_a_page_does_not_grow_with_the_bucket():
    machine = FullLeaves()
    queries = [{}, {"after": "0-0100"}, {"prefix": "é"}, {"delimiter": "-"}, {"grants": grants_of(("/bucket/é-0001", False))}]
    costs = []
    for numbers in (range(600), range(600, 6_000)):
        machine.fill(f"{group}-{number:04}" for group in "0é" for number in numbers)
        costs.append([calls(machine, **query) for query in queries])
    assert all(large < 1.3 * small for small, large in zip(*costs, strict=True)), costs


def test_unfinished_files_of_other_protocols_are_hidden():
    machine = WithBucket()
    machine.fill(["old", temporary_path("new")])
    for path in ("/bucket/old", "/bucket/place-holder"):
        machine.do(BeginUpload(SUPER, path, NEW))
    assert machine.keys() == machine.keys(delimiter="-") == ["old"]


def test_a_page_ends_early_among_many_hidden_files():
    machine = FullLeaves()
    machine.fill([f".loggos-{number:024}._COPYING_" for number in range(LISTING_HIDDEN_MAX + 1)] + ["a"])
    first = machine.page()
    assert not first.objects and machine.keys(after=first.next_after) == ["a"]


def test_grants_and_permissions_hide_keys():
    machine = WithBucket()
    machine.fill(["a/1", "a/secret/2", "a.txt", "b/3", "c/4"])
    grants = grants_of(("/bucket/a", False), ("/bucket/a.txt", False), ("/bucket/a/secret", True))
    assert machine.keys(grants=grants) == ["a.txt", "a/1"]
    assert machine.keys(grants=grants, prefix="a/secret/") == machine.keys(grants=grants, prefix="b") == []
    machine.do(SetPermission(SUPER, "/bucket/a", 0o711))
    assert machine.keys(by=Caller("bob")) == ["a.txt", "b/3", "c/4"]
    with pytest.raises(FilesError, match="Permission denied"):
        machine.keys(by=Caller("bob"), prefix="a/")
