"""Recovery reads nothing past the end of a mapped segment, also with the faulty mmap.find of Python 3.11.2."""

import mmap

from loggos.storage.journal_format import MAGIC
from loggos.storage.recovery import JournalRecovery


class RecordedSearches(mmap.mmap):
    def find(self, wanted, start, end=None):
        self.ends.append(len(self) if end is None else end)
        return super().find(wanted, start, self.ends[-1])


def test_every_search_ends_before_the_last_byte():
    with RecordedSearches(-1, mmap.PAGESIZE) as segment:
        segment.ends = []
        segment.write(MAGIC)
        JournalRecovery.check_no_later_batch(None, 1, "segment", segment, 0, None)
        assert segment.ends == [mmap.PAGESIZE - 1] * 2
