"""A command is an array, and a node of an earlier release rejects one that is longer than it knows."""

from pathlib import Path

import msgspec

from loggos.backups.restore.recovery import offline_registry
from loggos.base.state_machine import Command
from tests.release.test_row_encoding import subclasses


def test_a_field_that_was_added_to_a_released_command_is_left_out_until_it_is_set():
    offline_registry()  # imports every state machine
    rows = [line.split() for line in Path(__file__).with_name("command_fields.txt").read_text().splitlines()[1:]]
    released = {(package, each.split(":")[0], int(each.split(":")[1])) for package, *commands in rows for each in commands}
    present = set()
    for kind in subclasses(Command):
        if kind.__module__.startswith("loggos."):
            plain = kind(*[None for field in msgspec.structs.fields(kind) if field.required])
            present.add((kind.__module__.split(".")[1], kind.__name__, len(msgspec.msgpack.decode(plain.encoded())) - 1))
    assert released - present == set(), "override `encoded`, as Deploy does, or add another command"
