"""What follows a schedule's backups to its store, so that a disaster loses little (docs/decisions/backups.md).

An *interim backup* is a backup that the cluster takes by itself: hourly while files change, and at once for a database that no
backup can recover as it is. The *tail* is the WAL that was archived after a backup. repository/tail.py has the layout of both.

A duty (duty.py) compares the node's state (survey.py) with what has been shipped (status.py), and starts steps (steps.py).
archives.py reads a backup together with its tail, and restoring.py adds that to a restore.

An interim backup copies no volumes and closes no WAL segment, because both cost an application time, and closing a segment would
make an idle database write.
"""
