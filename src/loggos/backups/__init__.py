"""Backups of a whole cluster, and restores from them. docs/backup.md is the user's guide.

A backup is the cluster's state at one entry of the replicated log. When that entry is applied, one node saves the replicated
state, and the leader of each topic's partition records where the partition ends. The entry also takes a lease, during which no
node deletes data. A client then copies the data at its own pace.

A *store* is a folder, bucket or server that receives backups, and a *repository* is the set of backups in one store. A *drill*
tests a backup by recovering a scratch copy of a PostgreSQL database from it. An *interim backup* is one that the cluster takes by
itself between the scheduled ones.

    scheduled/         takes backups on a schedule, and runs drills
    restore/           builds a cluster from a backup
    offsite/           copies WAL and changes of files to the store between backups, and takes interim backups
    partial_restore/   restores one topic, path or table into a running cluster
    records/           the schedules and results that the cluster records, and the problems that it reports about them
    capture/           takes one backup
    repository/        the layout, encryption, verification and pruning of the backups in one store
    stores/            folders, S3 buckets and SFTP servers
"""
