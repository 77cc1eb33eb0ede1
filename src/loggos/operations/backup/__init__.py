"""Backups of a whole cluster (docs/backup.md, docs/decisions/backups.md).

A backup is the cluster at one log entry. When that entry is applied, one node saves the replicated state
(runtime/backups_service.py), and each partition leader records where its log ends (source.py). The entry also takes a lease that
holds back every deletion (state_machine.py). A client then copies the data at its own pace (take_backup.py) into a repository
(repository.py). restore/ and partial_restore/ read it back.
"""
