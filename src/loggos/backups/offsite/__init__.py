"""Keeps the store of a backup schedule up to date between its backups, so that a disaster loses little data.

The *store* is the folder or bucket that holds the backups. It receives two things in between. The *tail* is the WAL that the
PostgreSQL databases have archived since a backup, and the changes of files (file_shipping.py, file_replay.py). An *interim
backup* is a backup that the cluster takes by itself: hourly while files change, soon after a change of settings, and at once if
the last backup and the tail cannot recover the databases and the files.

On each node, a background loop (duty.py) compares the cluster's state (survey.py) with what the store has (status.py), and starts
child processes that copy the rest (steps.py). archives.py reads a backup together with its tail, and restoring.py adds the tail
to a restore.

An interim backup copies no volumes and closes no WAL segment. Both would slow down an application, and closing a segment would
make an idle database write.
"""
