"""Sealed secrets are bound to their name, and outlast the changes of a cluster's keys."""

from __future__ import annotations

import pytest

from loggos.base.errors import ConfigError
from loggos.security.sealing import NONCE_BYTES, Protection, protection_of, seal, unseal

KEY, OTHER_KEY = bytes(32), bytes(range(32))
NONCE = bytes(NONCE_BYTES)


def test_a_value_opens_only_under_its_name_and_unchanged():
    sealed = seal("database", b"hunter2", [KEY], NONCE)
    assert b"hunter2" not in sealed and unseal("database", sealed, [OTHER_KEY, KEY]) == b"hunter2"
    for name, stored in (("mail", sealed), ("database", sealed[:-1]), ("database", sealed[:10])):
        with pytest.raises(ConfigError, match=f"damaged: set it again with `loggos secret set {name}`"):
            unseal(name, stored, [KEY])


def test_a_value_from_before_the_cluster_was_secured_stays_readable_and_is_shown_as_unprotected():
    sealed = seal("database", b"hunter2", [], NONCE)
    assert unseal("database", sealed, [KEY]) == b"hunter2" and protection_of(sealed, [KEY]) is Protection.NONE


@pytest.mark.parametrize("keys", [[], [OTHER_KEY]])
def test_a_missing_key_is_named(keys):
    sealed = seal("database", b"hunter2", [KEY], NONCE)
    assert protection_of(sealed, keys) is Protection.KEY_MISSING
    with pytest.raises(ConfigError, match=r"lacks the key.*set it again"):
        unseal("database", sealed, keys)
