"""Backups of a whole cluster (docs/backup.md, docs/decisions/backups.md).

A backup is the cluster at one log entry. When that entry is applied, one node saves the replicated state
(runtime/backups_service.py), and each partition leader records where its log ends. The entry also takes a lease that holds
back every deletion. A client then copies the data at its own pace into a repository.

    scheduled/         takes backups on a schedule, and drills their databases
    restore/           builds a cluster from a backup
    offsite/           ships databases' WAL, and takes interim backups
    partial_restore/   restores one topic, path or table into a running cluster
    records/           the schedules and results that the cluster records, and the problems that follow
    capture/           takes one backup
    repository/        the layout, encryption, verification and pruning of the backups in one store
    stores/            folders, S3 buckets and SFTP servers
"""
