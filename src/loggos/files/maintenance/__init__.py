"""Background work of the files service: re-replication, scrubbing, compaction and emptying the trash."""
