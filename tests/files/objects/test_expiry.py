"""What the log entry of an expiry checks again."""

from datetime import datetime

import pytest
from msgspec.structs import replace

from loggos.files import commands
from loggos.files.commands import ChangeOrigin, ExpireObject, RecordExpiryScan, SetBucketSetting
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.expiry_ops import fingerprint
from loggos.files.namespace.lifecycle import DAY_MS, Lifecycle, Rule
from tests.files.namespace.kit import SUPER
from tests.files.objects.kit import WithBucket

PATH = "/bucket/k"


def set_rules(state, *rules):
    state.do(SetBucketSetting(SUPER, "/bucket", stored.LIFECYCLE, stored.encode(Lifecycle(SUPER, rules)) if rules else b""))


def scanned(rule):
    state = WithBucket()
    set_rules(state, rule)
    state.put("k", 3)
    return state, ExpireObject("bucket", "k", PATH, 2 * DAY_MS, fingerprint(state.node("k")))


MEANWHILE = {
    "nothing": lambda state: None,
    "overwritten": lambda state: state.put("k", 3),
    "appended": lambda state: state.with_content(1, lambda content: commands.WriteFile(SUPER, PATH, None, content)),
    "being written": lambda state: state.do(commands.BeginUpload(SUPER, PATH, None)),
    "retagged": lambda state: state.do(commands.SetObjectHeader(SUPER, PATH, stored.TAGS_HEADER, "a=b")),
    "rule removed": set_rules,
    "rule changed": lambda state: set_rules(state, Rule("r", "other", date_ms=0)),
}


@pytest.mark.parametrize("event", MEANWHILE)
def test_an_expiry_spares_what_has_changed_since_the_scan(event):
    state, expiry = scanned(Rule("r", date_ms=0))
    MEANWHILE[event](state)
    assert state.do(expiry) == (event == "nothing") == (state.node("k") is None)


def test_both_the_leader_and_a_majority_must_have_reached_the_time():
    state, expiry = scanned(Rule("r", days=1))
    due_ms = 2 * DAY_MS
    for agreed_ms, leader_ms, deleted in ((due_ms - 1, due_ms, 0), (due_ms, due_ms - 1, 0), (due_ms, due_ms, 1)):
        assert state.expiry.expire_object(replace(expiry, agreed_ms=agreed_ms), ChangeOrigin(1, 1, leader_ms)) == deleted


def test_a_leader_whose_clock_is_behind_does_not_backdate_objects():
    state = WithBucket()
    state.do(RecordExpiryScan(DAY_MS))
    state.put("k")
    assert state.node("k").modified_ms == DAY_MS


def test_the_earliest_rule_counts_and_is_rounded_up_to_midnight():
    created, due = (int(datetime.fromisoformat(each).timestamp()) * 1000 for each in ("2014-01-15T10:30Z", "2014-01-19T00:00Z"))
    node = replace(scanned(Rule("r"))[0].node("k"), modified_ms=created)
    assert Lifecycle(SUPER, (Rule("a", days=4), Rule("b", days=3))).expiry("k", node) == (due, "b")


def test_a_scan_reads_only_the_prefixes_that_expire_and_each_once():
    rules = [Rule("r", prefix, 1) for prefix in ("b/c", "b", "a/")]
    assert Lifecycle(SUPER, (*rules, Rule("r", abort_days=1))).prefixes() == ["a/", "b"]
