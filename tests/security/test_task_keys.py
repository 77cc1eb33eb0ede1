"""The access keys of tasks: their rights, their end, and the bound on their number."""

import pytest

from loggos.base.events import TaskAdmitted, TaskEnded
from loggos.base.ids import Stamps
from loggos.security.access_keys import ENDED_TASK_KEYS_MAX, TASK_KEY_GRACE_MS, AddTaskKey, RevokeAccessKey
from loggos.security.credentials import Credential
from loggos.security.grants import Operation, ResourceType
from loggos.security.state_machine import AddUser, ChangeGrants, RemoveUser, SetRoles, UsersStateMachine
from tests.files.webhdfs.secured_play import allow, deny


class Site:
    def __init__(self):
        self.users = UsersStateMachine()
        self.keys = self.users.access_keys
        self.now_ms = self.index = 1
        self.apply(AddUser("alice", (), Credential()))

    def entry(self):
        self.index += 1
        return self.index, Stamps(self.now_ms, self.now_ms, 6)

    def apply(self, command):
        return self.users.apply(*self.entry(), command.encoded(), True).reason

    def start(self, task):
        self.users.handle_event(*self.entry(), TaskAdmitted(task, "web$", b"pw", (), "alice"))
        self.apply(AddTaskKey(f"key {self.index}", b"", task, "box"))
        return self.keys.of_task(task)

    def run(self, task, duration_ms):
        key = self.start(task)
        self.now_ms += duration_ms
        self.users.handle_event(*self.entry(), TaskEnded(task))
        return key

    def may(self, credential, path, operation=Operation.WRITE):
        principal = self.users.principal("web$", credential, "")
        return principal is not None and principal.allows(operation, ResourceType.FILE, path)


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_task_has_on_its_bucket_what_its_submitter_has_at_present(has_ended):
    site = Site()
    assert site.start(1) == site.start(1)  # a repeated launch
    credential = site.run(1, 5).credential if has_ended else -1
    assert not site.may(credential, "/box/up/f")
    grants = (allow("/", Operation.READ), allow("/box/up"), deny("/box/up/no"), allow("/boxes"))
    site.apply(ChangeGrants(tuple(grant("user:alice") for grant in grants)))
    paths = ("/box/f", "/box/up/f", "/box/up/no/f", "/boxes/f")
    assert [site.may(credential, path) for path in paths] == [False, True, False, False]
    assert [site.may(credential, path, Operation.READ) for path in paths] == [True, True, False, False]
    site.apply(SetRoles("alice", ("admin",)))
    assert [site.may(credential, path) for path in paths] == [True, True, True, False]
    assert not site.may(credential, "/box", Operation.ALTER)
    site.apply(AddUser("boss", ("admin",), Credential()))
    site.apply(RemoveUser("alice"))
    site.apply(AddUser("alice", ("admin",), Credential()))
    assert not site.may(credential, "/box/f") and not site.keys.table


def test_a_crash_loop_neither_fills_the_table_nor_displaces_a_replicas_key():
    site = Site()
    live = site.start(1)
    replica = site.run(2, 600_000)
    for task in range(3, ENDED_TASK_KEYS_MAX + 100):
        site.run(task, 1_000)
    assert len(site.keys.table) <= ENDED_TASK_KEYS_MAX + 1
    assert live.id in site.keys.table and replica.id in site.keys.table


def test_expired_keys_are_dropped():
    site = Site()
    site.run(1, 5)
    site.run(2, TASK_KEY_GRACE_MS - 1)
    assert len(site.keys.table) == 2
    site.run(3, TASK_KEY_GRACE_MS // 2)
    assert [key.task for key in site.keys.table] == [2, 3]


def test_a_tasks_key_can_be_revoked_once_the_task_has_ended():
    site = Site()
    assert "restart or stop" in site.apply(RevokeAccessKey(site.start(1).id))
    assert not site.apply(RevokeAccessKey(site.run(1, 5).id))
    assert "has ended" in site.apply(AddTaskKey("late", b"", 1, "box"))
