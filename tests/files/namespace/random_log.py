"""Applies a random log, and hashes every result and state. It also runs with the source of a release on PYTHONPATH.

`python -m tests.files.namespace.random_log SEED LEVEL LEAF_ENTRIES BATCHES` prints the hash.
"""

import hashlib
import random
import sys

import msgspec

from loggos.base.ids import Stamps
from loggos.files import commands as c
from loggos.files.namespace import paths
from loggos.files.namespace.inodes import Directory
from loggos.files.namespace.multipart_ops import upload_id
from loggos.files.namespace.object_metadata import ObjectMetadata, multipart_etag
from tests.files.namespace.kit import NEW, SUPER, Joined

CALLERS = [*[SUPER] * 12, *[c.Caller("ann"), c.Caller("bob", ("supergroup", c.GRANT_HOLDERS))] * 2, c.Caller("ann", token=9)]
NAMES = [*"abcdeé" * 3, "ab", "a/b", "c/d/e", ".snapshot", ".snapshot/x", ".reserved", "n" * 256]


class RandomLog:
    def __init__(self, seed, level, leaf_entries):
        self.rng = random.Random(seed)
        self.level = level
        self.machine = Joined()
        self.machine.tree.LEAF_ENTRIES = leaf_entries
        self.content = self.machine.stored(self.machine.do(c.AcquireLease()), 3)
        self.upload = "/a/b", upload_id(1)

    def existing_path(self):
        tree = self.machine.tree
        path, node = "/", tree.root
        while isinstance(node, Directory) and node.children and self.rng.random() < 0.85:
            name, node = self.rng.choice(tree.page(node, "", node.children))
            path = paths.child(path, name)
        return path

    def changes(self):
        rng = self.rng
        by, old, other = rng.choice(CALLERS), self.existing_path(), self.existing_path()
        new = paths.child(rng.choice((other, paths.parent(other), paths.parent(old))), rng.choice(NAMES))
        either, top, name = rng.choice((other, new, new)), rng.choice(("/", paths.parent(old))), rng.choice("xy")
        if rng.random() < 0.15:
            return self.bulk_changes(by, rng.choice(("/a/big", paths.parent(new))))
        key = (either if either.count("/") > 1 else "/a/b") + rng.choice(("", "", "/"))
        content = b"" if key.endswith("/") and self.level < 7 else rng.choice((b"", self.content))
        changes = [
            *[c.Rename(by, rng.choice((old, old, old, new)), either, mode) for mode in c.RenameMode] * 2,
            *[c.MakeDirectories(by, either, 0o777), c.PutObject(by, key, NEW, c.Condition(), ObjectMetadata(), content)] * 2,
            c.WriteFile(by, either, rng.choice((NEW, None)), content), c.BeginUpload(by, either, NEW),
            c.Delete(by, old, name == "x"), c.DeleteObject(by, key, c.Condition()),
            c.Truncate(by, old, 1), c.Concat(by, old, (other,)), c.SetReplication(by, old, 2),
            c.SetOwner(by, old, "ann", ""), c.SetPermission(by, old, rng.choice((0o700, 0o777, 0o1777))),
            c.SetQuota(by, new, rng.choice((-1, 5)), rng.choice((-1, 9))), c.SetXattr(by, old, "user.x", b"x"),
            c.AllowSnapshots(by, top), c.TakeSnapshot(by, top, name), c.DropSnapshot(by, top, name),
            c.BeginMultipart(by, key.removesuffix("/"), (), "", ""),
            c.PutPart(by, *self.upload, 1, NEW, ObjectMetadata("00"), content),
            c.CompleteMultipart(by, *self.upload, (1,), NEW, c.Condition(), ObjectMetadata(multipart_etag(["00"]))),
        ]  # fmt: skip
        for lease in list(self.machine.leases.all)[3:4]:
            changes += [c.CompleteUpload(by, lease.path, lease.id, NEW, content), c.ReleaseLease(lease.id)]
        return rng.sample(changes, 3)

    def bulk_changes(self, by, directory):
        """Return enough changes in one directory to split and merge its leaves."""
        count = 2 * self.machine.tree.LEAF_ENTRIES
        files = [paths.child(directory, str(number)) for number in self.rng.sample(range(count * 3 // 2), count)]
        creations = [c.WriteFile(by, path, NEW, self.content) for path in files]
        renames = [c.Rename(by, path, self.rng.choice(files) + "0") for path in files]
        return self.rng.choice((creations, renames, [c.Delete(by, path) for path in files]))

    def run(self, batches):
        machine = self.machine
        history = hashlib.blake2b(digest_size=8)
        for serial in range(10, 10 + batches):
            changes = self.changes()
            batch = c.ChangeBatch(1, 1, serial, tuple(msgspec.Raw(change.encoded()) for change in changes))
            command = batch if serial % 20 else c.SweepDeleted()
            outcome = machine.apply(serial, Stamps(serial, serial, self.level), command.encoded(), True)
            assert outcome.is_done
            history.update(repr((outcome.marks, machine.digest())).encode())  # The digest covers the results and error messages.
            for change, result in zip(changes, machine.receipts[1].results, strict=False):
                if command is batch and isinstance(change, c.BeginMultipart) and isinstance(result, int):
                    self.upload = change.path, upload_id(result)
        return history.hexdigest()


if __name__ == "__main__":
    *arguments, batches = map(int, sys.argv[1:])
    print(RandomLog(*arguments).run(batches))
