"""The tags that released commits stored or sent. A decoder drops an unknown tag silently, so a rename must keep them."""

from typing import get_args

from loggos.base.events import Event, signatures
from loggos.jobs.ledger.entries import LedgerEntry
from loggos.node.registrations.messages import MemberMessage


def tags(union):
    return {kind.__struct_config__.tag for kind in get_args(union)}


def test_messages_of_registrations_keep_their_tags():
    assert tags(MemberMessage) >= {"Touch", "Confirmation", "Measured"}


def test_ledger_entries_keep_their_tags():
    assert tags(LedgerEntry) >= {"Claimed", "Planned", "Began", "Committed", "Failed", "Lost", "Became"}


def test_events_keep_their_signatures():
    assert set(signatures(Event.__subclasses__())) >= {
        "LockBound(path: bytes, czxid: int, holder: bytes)",
        "LockGone(path: bytes, czxid: int)",
        "SessionEnded(session: int)",
        "PartLive(node: int, part: str, epoch: int, directory: int)",
        "PartDraining(node: int, part: str, epoch: int)",
        "PartFenced(node: int, part: str, epoch: int)",
    }
