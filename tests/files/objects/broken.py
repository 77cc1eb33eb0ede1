"""Planted bugs of S3, each with the rules by which seeds must find it."""

from msgspec.structs import replace

from loggos.files.commands import DeleteObject
from loggos.files.namespace.multipart_ops import MultipartOps
from loggos.files.namespace.object_ops import UNCONDITIONAL, ObjectOps
from tests.files.objects.settings_run import ShortDays
from tests.files.simulation.kit import SmallFiles, SmallMachine, SmallService


class ConditionCheckedOnlyByTheNode(SmallFiles):
    RULES = ("one winner",)

    class MACHINE(SmallMachine):
        class OBJECTS(ObjectOps):
            def put(self, change, origin):
                return super().put(replace(change, condition=UNCONDITIONAL), origin)


class CompletionIgnoresItsCondition(SmallFiles):
    RULES = ("one winner",)

    class MACHINE(SmallMachine):
        class MULTIPART(MultipartOps):
            def complete(self, change, origin):
                return super().complete(replace(change, condition=UNCONDITIONAL), origin)


class CompletionTakesAReplacedPart(SmallFiles):
    RULES = ("whole",)

    class MACHINE(SmallMachine):
        class MULTIPART(MultipartOps):
            def joined_metadata(self, change, parts):
                return replace(change.metadata, upload=change.upload)


class PrunesADirectoryWithOneChild(SmallFiles):
    RULES = ("durable",)

    class MACHINE(SmallMachine):
        class OBJECTS(ObjectOps):
            def is_prunable(self, directory):
                return directory.children <= 1


class LockCheckedOnlyAtTheStart(SmallFiles):
    RULES = ("fenced",)

    class MACHINE(SmallMachine):
        def check_lock(self, token):
            pass


class ReadsLocalState(SmallFiles):
    RULES = ("stale",)

    class SERVICE(SmallService):
        async def read_barrier(self):
            pass


class ExpiryTrustsTheScan(ShortDays):
    RULES = ("rescued",)

    class MACHINE(ShortDays.MACHINE):
        class EXPIRY(ShortDays.MACHINE.EXPIRY):
            def expire_object(self, change, origin):
                return self._objects.delete(DeleteObject(self.lifecycle(change.bucket).by, change.path, UNCONDITIONAL), origin)


class PublicReadsUseLocalRules(ShortDays):
    RULES = ("private",)

    class SERVICE(ShortDays.SERVICE):
        async def read_barrier(self):
            pass


class ObjectsTakeAnyLeadersTime(ShortDays):
    RULES = ("early",)

    class MACHINE(ShortDays.MACHINE):
        class EXPIRY(ShortDays.MACHINE.EXPIRY):
            def last_scan(self):
                return None


PLANTED_IN_SETTINGS = ShortDays.__subclasses__()
PLANTED = [kind for kind in SmallFiles.__subclasses__() if kind.__module__ == __name__]
