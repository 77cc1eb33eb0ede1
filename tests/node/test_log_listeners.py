"""The log calls only the listeners that have something to do."""

from loggos.node.log_listeners import BaseLogListener, Listeners, TableListener
from tests.node.kit import Watcher


class Rows(TableListener):
    def __init__(self):
        self.watches = ({}, {})
        self.indexes = []

    def batch_done(self, index):
        self.indexes.append(index)


def test_a_listener_of_tables_is_called_only_while_one_has_changes():
    listeners, rows, watcher = Listeners([1, 2]), Rows(), Watcher()
    listeners.add(1, rows)
    listeners.add(2, watcher)
    listeners.batch_done(1)
    rows.watches[1]["key"] = None
    listeners.batch_done(2, may_change_tables=False)
    listeners.batch_done(3)
    assert rows.indexes == [3] and len(watcher.of("batch_done")) == 3


def test_empty_callbacks_and_messages_for_other_state_machines_are_left_out():
    listeners, watcher = Listeners([1, 2]), Watcher()
    listeners.add(1, BaseLogListener())
    assert not listeners.has_waiters()
    listeners.add(1, watcher)
    assert listeners.has_waiters() and listeners.of[1].applied == [watcher.applied]
    for machine in (1, 2, 3):
        listeners.on_peer_message(machine, 5, bytes([machine]))
    assert watcher.events == [("peer_note", 5, b"\1")]
