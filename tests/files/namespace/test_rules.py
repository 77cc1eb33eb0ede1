"""When changes are refused, and what stays within bounds."""

from loggos.base.events import LockBound, LockGone
from loggos.files import commands as c
from loggos.files.errors import Kind
from loggos.files.limits import LEAF_BYTES_MAX, XATTRS_MAX
from loggos.files.machine import HOLDER
from loggos.files.namespace.tree import Tree
from loggos.files.upkeep import trash
from tests.files.namespace.kit import NEW, STAMPS, SUPER, Joined


def test_a_lost_lock_ends_its_uploads():
    machine, holder = Joined(), c.Caller("root", token=7)
    machine.hear(1, STAMPS, LockBound(b"/lock", 7, HOLDER))
    lease = machine.do(c.Begin(holder, "/f", NEW))
    assert machine.do(c.Begin(SUPER, "/f", NEW)) is Kind.BEING_WRITTEN
    machine.hear(1, STAMPS, LockGone(b"/lock", 7))
    assert machine.do(c.Close(holder, "/f", lease, NEW, b"")) is Kind.LOCK_LOST and not machine.tree.root.children


def test_quotas_count_parents_and_replicas_but_no_moves_within():
    machine = Joined()
    machine.do(c.Write(SUPER, "/q/f", NEW, machine.stored(machine.do(c.Reserve()), 4)))
    machine.do(c.SetQuota(SUPER, "/q", 3, 7))
    assert machine.do(c.MakeFolders(SUPER, "/q/a/b")) is Kind.NAME_QUOTA
    assert machine.do(c.SetReplication(SUPER, "/q/f", 2)) is Kind.SPACE_QUOTA
    assert machine.do(c.MakeFolders(SUPER, "/q/a")) == machine.do(c.Rename(SUPER, "/q/f", "/q/a/f")) == 1


def test_defaults_are_inherited_and_the_mask_limits_them():
    machine, making = Joined(), c.MakeFolders(c.Caller("ann", ("staff",)), "/a/b")
    machine.do(c.EditAcl(SUPER, "/", c.AclEdit.MODIFY, ("default:group:staff:rwx",)))
    machine.do(c.MakeFolders(SUPER, "/a", 0o750))
    assert machine.do(making) is Kind.DENIED
    machine.do(c.SetPermission(SUPER, "/a", 0o770))
    assert machine.do(making) == 1


def test_only_old_checkpoints_of_the_trash_expire():
    machine, top = Joined(), trash.root("ann")
    for name in ("Current", "700101000000-1", "700101010001", "70111", "mine"):
        machine.do(c.MakeFolders(SUPER, f"{top}/{name}"))
    due = [c.Delete(SUPER, f"{top}/700101000000-1", True), c.Rename(SUPER, f"{top}/Current", f"{top}/700101020000")]
    assert list(trash.due(machine.tree, SUPER, 7_200_000, 60)) == due


def test_large_entries_do_not_pile_up_in_one_leaf():
    class Wide(Joined):
        TREE = Tree

    machine = Wide()
    for number in range(100):
        machine.do(c.Write(SUPER, f"/d/{number}", NEW, b""))
    for name in "abcd":
        machine.do(c.Write(SUPER, "/f", NEW, b""))
        results = [machine.do(c.SetXattr(SUPER, "/f", f"user.{number}", bytes(16_000))) for number in range(XATTRS_MAX + 1)]
        assert results == [0] * XATTRS_MAX + [Kind.IO]
        machine.do(c.Rename(SUPER, "/f", f"/d/{name}"))
    machine.do(c.Write(SUPER, "/d/e", NEW, b""))
    machine.check()
    assert all(len(leaf.entries) == 1 or sum(map(len, leaf.entries)) <= LEAF_BYTES_MAX for leaf in machine.tree.leaves)
