"""When changes are refused, and what stays within bounds."""

from loggos.base.events import LockBound, LockReleased
from loggos.files import commands as c
from loggos.files.errors import ErrorKind
from loggos.files.limits import LEAF_BYTES_MAX, XATTRS_MAX
from loggos.files.maintenance import trash
from loggos.files.namespace.tree import InodeTree
from loggos.files.state_machine import LOCK_HOLDER
from tests.files.namespace.kit import NEW, STAMPS, SUPER, Joined


def test_a_lost_lock_ends_its_uploads():
    machine, holder = Joined(), c.Caller("root", token=7)
    machine.handle_event(1, STAMPS, LockBound(b"/lock", 7, LOCK_HOLDER))
    lease = machine.do(c.BeginUpload(holder, "/f", NEW))
    assert machine.do(c.BeginUpload(SUPER, "/f", NEW)) is ErrorKind.BEING_WRITTEN
    machine.handle_event(1, STAMPS, LockReleased(b"/lock", 7))
    assert machine.do(c.CompleteUpload(holder, "/f", lease, NEW, b"")) is ErrorKind.LOCK_LOST and not machine.tree.root.children


def test_quotas_count_parents_and_replicas_but_no_moves_within():
    machine = Joined()
    machine.do(c.WriteFile(SUPER, "/q/f", NEW, machine.stored(machine.do(c.AcquireLease()), 4)))
    machine.do(c.SetQuota(SUPER, "/q", 3, 7))
    assert machine.do(c.MakeDirectories(SUPER, "/q/a/b")) is ErrorKind.NAME_QUOTA
    assert machine.do(c.SetReplication(SUPER, "/q/f", 2)) is ErrorKind.SPACE_QUOTA
    assert machine.do(c.MakeDirectories(SUPER, "/q/a")) == machine.do(c.Rename(SUPER, "/q/f", "/q/a/f")) == 1


def test_defaults_are_inherited_and_the_mask_limits_them():
    machine, making = Joined(), c.MakeDirectories(c.Caller("ann", ("staff",)), "/a/b")
    machine.do(c.EditAcl(SUPER, "/", c.AclEdit.MODIFY, ("default:group:staff:rwx",)))
    machine.do(c.MakeDirectories(SUPER, "/a", 0o750))
    assert machine.do(making) is ErrorKind.ACCESS_DENIED
    machine.do(c.SetPermission(SUPER, "/a", 0o770))
    assert machine.do(making) == 1


def test_only_old_checkpoints_of_the_trash_expire():
    machine, top = Joined(), trash.root("ann")
    for name in ("Current", "700101000000-1", "700101010001", "70111", "mine"):
        machine.do(c.MakeDirectories(SUPER, f"{top}/{name}"))
    due = [c.Delete(SUPER, f"{top}/700101000000-1", True), c.Rename(SUPER, f"{top}/Current", f"{top}/700101020000")]
    assert list(trash.due_changes(machine.tree, SUPER, 7_200_000, 60)) == due


def test_large_entries_do_not_pile_up_in_one_leaf():
    class Wide(Joined):
        TREE = InodeTree

    machine = Wide()
    for number in range(100):
        machine.do(c.WriteFile(SUPER, f"/d/{number}", NEW, b""))
    for name in "abcd":
        machine.do(c.WriteFile(SUPER, "/f", NEW, b""))
        results = [machine.do(c.SetXattr(SUPER, "/f", f"user.{number}", bytes(16_000))) for number in range(XATTRS_MAX + 1)]
        assert results == [0] * XATTRS_MAX + [ErrorKind.IO]
        machine.do(c.Rename(SUPER, "/f", f"/d/{name}"))
    machine.do(c.WriteFile(SUPER, "/d/e", NEW, b""))
    machine.check()
    assert all(len(leaf.entries) == 1 or sum(map(len, leaf.entries)) <= LEAF_BYTES_MAX for leaf in machine.tree.leaves)
