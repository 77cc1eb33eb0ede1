"""Rows encode to the same bytes as in earlier releases, because nodes compare digests during a rolling upgrade."""

from loggos.backups.restore.recovery import offline_registry
from loggos.base.table import Record

FIXMAP_FIELDS_MAX = 15  # with more, msgspec writes a longer header, even if it omits the additional fields
WIDE_RECORDS = {"AppRelease", "Directory", "Task", "Workload", "WorkloadSpec"}  # add only a type that was never released


def subclasses(kind):
    return [each for child in kind.__subclasses__() for each in (child, *subclasses(child))]


def test_no_record_changes_the_size_of_its_header():
    offline_registry()  # imports every state machine
    records = [kind for kind in subclasses(Record) if kind.__module__.startswith("loggos.")]
    wide = {kind.__name__ for kind in records if len(kind.__struct_fields__) > FIXMAP_FIELDS_MAX}
    assert wide == WIDE_RECORDS, "put the added fields into a nested record, or into another table"
