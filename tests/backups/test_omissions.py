"""What a backup leaves out is named, and is remembered for as long as it holds."""

import hashlib
import json

from msgspec.structs import replace

from loggos.backups.records.schedule import Result, Status, Step, recorded
from loggos.backups.repository.manifest import Manifest, decode_manifest, encode_manifest
from loggos.backups.repository.omissions import RECORDED_MAX, abridged, left_out, left_out_words

WHOLE = Manifest("1", "shop", "0.25.0", 1, 1, True, [], [], [], sealing_keys=[b"key"], omitted_volumes={})
ALWAYS = ("logs", "the history of metrics", "the nodes' configuration and private keys")


def test_the_list_names_unsaved_data_secrets_and_volumes():
    assert left_out(WHOLE) == ALWAYS
    volumes = {"a/0/data": "backup = false", "a/1/data": "backup = false", "b/0/data": "no service declares it"}
    lacking = replace(WHOLE, sealing_keys=[], unsaved={"db": "the backup may lack commits"}, omitted_volumes=volumes)
    assert lacking.outcome.left_out == (
        "the latest data of db (not saved)",
        "the secrets (it lacks their key)",
        "the volumes a/0/data, a/1/data (backup = false)",
        "the volume b/0/data (no service declares it)",
        *ALWAYS,
    )


def test_a_manifest_of_an_earlier_release_does_not_pass_for_one_with_all_volumes():
    file = json.loads(encode_manifest(replace(WHOLE, sealing_keys=[], is_secured=False)))
    del file["manifest"]["omitted_volumes"]
    compact = lambda value: json.dumps(value, separators=(",", ":")).encode()
    file["sha256"] = hashlib.sha256(compact(file["manifest"])).hexdigest()
    assert "every volume that did not set `backup`" in left_out(decode_manifest(compact(file), "1"))[0]


def test_a_status_knows_the_list_of_each_recent_backup():
    status = Status(location="/b")
    for name, phrases in (("2", ("logs",)), ("3", ("logs",)), ("4", ("a volume", "logs"))):
        status = recorded(status, Step.BACKUP, Result(name=name, left_out=phrases), 0)
    assert len(status.left_out) == 2
    assert (status.left_out_of("3"), status.left_out_of("4")) == (("logs",), ("a volume", "logs"))
    assert left_out_words(status.left_out_of("1")).startswith("unknown")


def test_a_list_that_is_cut_says_so():
    for phrases in (["x"] * 100, ["x" * 1_000]):
        short = abridged(phrases)
        assert len(short) <= RECORDED_MAX and "`loggos backup ls`" in short[-1]
        assert abridged(short) == short
