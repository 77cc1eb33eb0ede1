"""Links each kind of *problem* (a fault that the cluster detects and reports) to its section of the troubleshooting page."""

from __future__ import annotations

from typing import Final

PAGE: Final = "docs/troubleshooting.md"
# Each key is the anchor of a heading in PAGE, and its value lists the kinds of problem which that section covers.
_KINDS_BY_SECTION: Final = {
    "the-site-is-down": ("service_down", "service_crash_loop", "service_degraded", "application_maintenance"),
    "the-site-is-slow-or-returns-errors": ("objective_missed", "autoscaler_limited"),
    "a-machine-is-overloaded": ("cpu_pressure", "memory_pressure", "io_pressure"),
    "a-deployment-fails-or-does-not-finish": (
        "release_failed",
        "rollout_failed",
        "removal_stuck",
        "secret_outdated",
        "environment_shares_access",
        "variable_displaced",
        "data_set_aside",
    ),
    "a-service-runs-out-of-memory": ("limit_near", "memory_leak"),
    "a-batch-job-fails-or-does-not-run": ("task_failed", "schedule_failed", "task_stuck"),
    "some-visitors-cannot-reach-the-site": ("dns_failed", "dns_address_unknown"),
    "a-certificate-is-missing-or-expires": ("certificate_failed", "certificate_overdue", "certificate_expiring"),
    "the-database-is-down-or-does-not-accept-writes": (
        "database_no_primary",
        "database_read_only",
        "database_unusable",
        "database_commits_waiting",
        "database_unchecked",
        "database_standby_missing",
        "database_lag",
        "replica_waiting",
    ),
    "the-database-is-slow-or-has-too-many-connections": (
        "database_locks",
        "database_connections",
        "database_pool",
        "database_long_transaction",
        "database_wraparound",
        "database_slot",
        "database_subscriber",
        "database_extension_missing",
        "database_rotating",
    ),
    "the-database-is-damaged": ("database_damaged",),
    "redis-is-full-or-cannot-save": ("redis_memory", "redis_persistence", "redis_not_archived"),
    "a-machine-is-down": ("node_down", "nodes_disconnected", "process_down", "crash_loop", "runner_down"),
    "the-cluster-has-no-leader-or-refuses-writes": ("no_quorum", "diverged"),
    "the-disk-is-full-or-filling": ("disk_full", "disk_nearly_full", "volume_filling", "capacity_forecast"),
    "a-backup-fails-or-is-late": (
        "backup_failed",
        "backup_overdue",
        "backup_incomplete",
        "backup_unencrypted",
        "backup_passphrase_weak",
        "backup_on_data_disk",
        "volume_not_backed_up",
        "backup_behind",
        "cluster_superseded",
        "backup_verify_failed",
        "backup_prune_failed",
        "backup_drill_failed",
        "backup_drill_overdue",
        "database_archive_failing",
    ),
    "producers-fail-or-a-topic-is-unavailable": (
        "partitions_offline",
        "partitions_under_min_isr",
        "partitions_under_replicated",
        "logs_not_shipped",
        "library_missing",
    ),
    "consumers-fall-behind": ("group_lag",),
    "background-jobs-pile-up": ("queue_growing",),
    "a-table-is-out-of-date-or-has-errors": ("table_errors", "table_stalled", "table_missing_records", "table_unreadable"),
    "a-file-cannot-be-read": ("blocks_missing", "blocks_under_replicated", "blocks_corrupt"),
    "a-change-of-machines-is-unfinished": (
        "maintenance",
        "drain_stuck",
        "rehearsal",
        "zone_risk_quorum",
        "zone_risk_partitions",
        "zone_risk_blocks",
        "zone_risk_service",
    ),
    "the-cluster-is-not-fully-secured": (
        "security_unfinished",
        "firewall_missing",
        "applications_open",
        "secret_key_missing",
        "public_prefix_open",
        "alert_unencrypted",
    ),
    "alerts-do-not-arrive-or-checks-fail": (
        "alert_undeliverable",
        "heartbeat_failing",
        "monitor_failing",
        "check_failed",
        "slow_check_failed",
    ),
}


def manual_link(kind: str) -> str:
    """Return the page and section for a kind of problem. An unknown kind, as a later release may report, gets only the page."""
    return next((f"{PAGE}#{section}" for section, kinds in _KINDS_BY_SECTION.items() if kind in kinds), PAGE)
