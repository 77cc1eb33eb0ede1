"""The files state machine with one bucket, and shorthands for S3's log commands."""

from loggos.files.commands import AcquireLease, ChangeOrigin, CreateBucket, DeleteObject, PutObject, ReleaseLease
from loggos.files.namespace import paths
from loggos.files.namespace.object_metadata import ObjectMetadata
from loggos.files.namespace.object_ops import UNCONDITIONAL
from loggos.files.objects.listing import Listing, Query
from loggos.node.feature_levels import NEWEST_LEVEL
from tests.files.namespace.kit import NEW, STAMPS, SUPER, Joined


class WithBucket(Joined):
    stamps = STAMPS._replace(level=NEWEST_LEVEL)

    def __init__(self):
        super().__init__()
        self.do(CreateBucket(SUPER, "/bucket"))

    def with_content(self, size, make_change):
        lease = self.do(AcquireLease())
        result = self.do(make_change(self.stored(lease, size) if size else b""))
        self.do(ReleaseLease(lease))
        return result

    def put(self, key, size=0, by=SUPER, condition=UNCONDITIONAL, **metadata):
        described = ObjectMetadata(**metadata)
        return self.with_content(size, lambda content: PutObject(by, f"/bucket/{key}", NEW, condition, described, content))

    def fill(self, keys):
        """Put empty objects quickly, without the checks of `do`."""
        for key in keys:
            self.objects.put(PutObject(SUPER, f"/bucket/{key}", NEW, UNCONDITIONAL, ObjectMetadata(), b""), ChangeOrigin(1, 1, 1))

    def delete(self, key, by=SUPER, condition=UNCONDITIONAL):
        return self.do(DeleteObject(by, f"/bucket/{key}", condition))

    def node(self, key):
        return self.tree.resolve(paths.split(f"/bucket/{key}")).node

    def swept(self):
        """Free what was deleted, check the reference counts, and return the number of bytes in blocks."""
        while len(self.tree.deleted):
            self.tree.sweep()
        self.check()
        return sum(block.length for block in self.blocks.all)

    def page(self, by=SUPER, grants=None, steps=250, **query):
        listing = Listing(self, by, grants, Query("bucket", **query))
        while (page := listing.advance(steps)) is None:
            pass
        return page

    def keys(self, **query):
        page = self.page(**query)
        return [each.key for each in page.objects] + page.prefixes
