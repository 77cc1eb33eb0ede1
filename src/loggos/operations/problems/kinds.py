"""The catalogue of all kinds of problem. The manual's table and the shipped Prometheus rules are tested against it."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.operations.problems.model import Problem, Severity

AT_ONCE: Final = 0
BLIP_S: Final = 60  # longer than an election, or the restart of a process
SETTLE_S: Final = 180  # a service may crash for two minutes while its database starts, and then needs one to count as steady
REBOOT_S: Final = 300  # longer than a machine takes to reboot and to start its services
REPAIR_S: Final = 1800  # for what the cluster repairs by itself
WORK_S: Final = 4 * 3600  # for what an operator has begun, and may have forgotten

SLOW_CHECKS: Final = "checks"  # the source under which the leader's monitor reports for the whole cluster
_WARNING: Final = Severity.WARNING
_CRITICAL: Final = Severity.CRITICAL


class Kind(NamedTuple):
    """A kind's defaults. `area` is the check that finds it, and `subject` the type of a subject that not every user may see."""

    area: str
    severity: Severity
    alert_after_s: int
    subject: str = ""


KINDS: Final = {
    "no_quorum": Kind("cluster", _CRITICAL, REBOOT_S),
    "node_down": Kind("cluster", _CRITICAL, REBOOT_S),
    "diverged": Kind("node", _CRITICAL, AT_ONCE),
    "nodes_disconnected": Kind("node", _WARNING, REBOOT_S),
    "process_down": Kind("node", _CRITICAL, REBOOT_S),
    "crash_loop": Kind("node", _CRITICAL, AT_ONCE),
    "disk_full": Kind("node", _CRITICAL, BLIP_S),
    "disk_nearly_full": Kind("node", _WARNING, REBOOT_S),
    "certificate_expiring": Kind("node", _WARNING, AT_ONCE),
    "secret_key_missing": Kind("node", _WARNING, REBOOT_S),
    "firewall_missing": Kind("node", _WARNING, WORK_S),
    "library_missing": Kind("node", _WARNING, REBOOT_S),
    "maintenance": Kind("members", _WARNING, WORK_S),
    "drain_stuck": Kind("members", _WARNING, REPAIR_S),
    "rehearsal": Kind("members", _WARNING, WORK_S),
    "cluster_superseded": Kind("members", _CRITICAL, AT_ONCE),
    "security_unfinished": Kind("security", _WARNING, WORK_S),
    "partitions_offline": Kind("streams", _CRITICAL, REBOOT_S, "topic"),
    "partitions_under_min_isr": Kind("streams", _CRITICAL, REBOOT_S, "topic"),
    "partitions_under_replicated": Kind("streams", _WARNING, REPAIR_S, "topic"),
    "blocks_missing": Kind("files", _CRITICAL, REBOOT_S),
    "blocks_under_replicated": Kind("files", _WARNING, REPAIR_S),
    "blocks_corrupt": Kind("files", _WARNING, REPAIR_S),
    "runner_down": Kind("fleet", _CRITICAL, REBOOT_S),
    "applications_open": Kind("fleet", _WARNING, REBOOT_S),
    "service_down": Kind("fleet", _CRITICAL, REBOOT_S, "workload"),
    "service_degraded": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "service_crash_loop": Kind("fleet", _WARNING, SETTLE_S, "workload"),
    "replica_waiting": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_no_primary": Kind("fleet", _CRITICAL, REBOOT_S, "workload"),
    "database_read_only": Kind("fleet", _CRITICAL, REBOOT_S, "workload"),
    "database_unusable": Kind("fleet", _CRITICAL, BLIP_S, "workload"),
    "database_commits_waiting": Kind("fleet", _CRITICAL, BLIP_S, "workload"),
    "database_damaged": Kind("fleet", _CRITICAL, AT_ONCE, "workload"),
    "database_unchecked": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_locks": Kind("fleet", _WARNING, BLIP_S, "workload"),
    "database_connections": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_wraparound": Kind("fleet", _WARNING, REPAIR_S, "workload"),
    "database_long_transaction": Kind("fleet", _WARNING, REPAIR_S, "workload"),
    "database_slot": Kind("fleet", _WARNING, REPAIR_S, "workload"),
    "database_subscriber": Kind("fleet", _WARNING, AT_ONCE, "workload"),
    "database_standby_missing": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_lag": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_extension_missing": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_archive_failing": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "database_rotating": Kind("fleet", _WARNING, WORK_S, "workload"),
    "redis_not_archived": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "redis_memory": Kind("fleet", _WARNING, BLIP_S, "workload"),
    "redis_persistence": Kind("fleet", _CRITICAL, BLIP_S, "workload"),
    "release_failed": Kind("fleet", _WARNING, AT_ONCE, "application"),
    "secret_outdated": Kind("fleet", _WARNING, REBOOT_S, "workload"),
    "environment_shares_access": Kind("fleet", _WARNING, AT_ONCE, "application"),
    "public_prefix_open": Kind("fleet", _WARNING, AT_ONCE, "workload"),
    "variable_displaced": Kind("fleet", _WARNING, AT_ONCE, "application"),
    "data_set_aside": Kind("node", _WARNING, AT_ONCE, "workload"),
    "logs_not_shipped": Kind("node", _WARNING, REBOOT_S, "application"),
    "removal_stuck": Kind("fleet", _WARNING, REBOOT_S, "application"),
    "application_maintenance": Kind("fleet", _WARNING, WORK_S, "application"),
    "rollout_failed": Kind("fleet", _WARNING, AT_ONCE, "workload"),
    "task_failed": Kind("fleet", _WARNING, AT_ONCE, "workload"),
    "task_stuck": Kind("fleet", _WARNING, REPAIR_S, "workload"),
    "schedule_failed": Kind("fleet", _WARNING, AT_ONCE, "workload"),
    "zone_risk_quorum": Kind("members", _WARNING, WORK_S),
    "zone_risk_partitions": Kind("streams", _WARNING, WORK_S, "topic"),
    "zone_risk_blocks": Kind("files", _WARNING, WORK_S),
    "zone_risk_service": Kind("fleet", _WARNING, WORK_S, "workload"),
    "certificate_failed": Kind("certificates", _WARNING, REBOOT_S),
    "certificate_overdue": Kind("certificates", _WARNING, AT_ONCE),
    "dns_failed": Kind("dns", _WARNING, BLIP_S),
    "dns_address_unknown": Kind("dns", _WARNING, REBOOT_S),
    "backup_failed": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_incomplete": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_unencrypted": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_passphrase_weak": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_on_data_disk": Kind("backups", _WARNING, WORK_S, "backup"),
    "volume_not_backed_up": Kind("backups", _WARNING, AT_ONCE, "workload"),
    "backup_behind": Kind("backups", _WARNING, REBOOT_S, "backup"),
    "backup_overdue": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_verify_failed": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_prune_failed": Kind("backups", _WARNING, AT_ONCE, "backup"),
    "backup_drill_failed": Kind("backups", _WARNING, AT_ONCE, "workload"),
    "backup_drill_overdue": Kind("backups", _WARNING, REPAIR_S, "workload"),
    "memory_pressure": Kind(SLOW_CHECKS, _WARNING, BLIP_S),
    "io_pressure": Kind(SLOW_CHECKS, _WARNING, REBOOT_S),
    "cpu_pressure": Kind(SLOW_CHECKS, _WARNING, REBOOT_S),
    "database_pool": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "workload"),
    "queue_growing": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "workload"),
    "objective_missed": Kind(SLOW_CHECKS, _CRITICAL, AT_ONCE, "workload"),
    "table_errors": Kind(SLOW_CHECKS, _WARNING, AT_ONCE, "table"),
    "table_stalled": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "table"),
    "table_missing_records": Kind(SLOW_CHECKS, _WARNING, AT_ONCE, "table"),
    "table_unreadable": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "table"),
    "group_lag": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "group"),
    "limit_near": Kind(SLOW_CHECKS, _WARNING, BLIP_S, "workload"),
    "memory_leak": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "workload"),
    "autoscaler_limited": Kind(SLOW_CHECKS, _WARNING, BLIP_S, "workload"),
    "volume_filling": Kind(SLOW_CHECKS, _WARNING, REBOOT_S, "workload"),
    "capacity_forecast": Kind(SLOW_CHECKS, _WARNING, AT_ONCE),
    "slow_check_failed": Kind(SLOW_CHECKS, _WARNING, REPAIR_S),
    "monitor_failing": Kind("node", _WARNING, REBOOT_S),
    "alert_undeliverable": Kind("node", _WARNING, REBOOT_S, "alert"),
    "alert_unencrypted": Kind("node", _WARNING, AT_ONCE, "alert"),
    "heartbeat_failing": Kind("node", _WARNING, REBOOT_S, "alert"),
    "check_failed": Kind("node", _CRITICAL, REBOOT_S),
}
_MILDER: Final = {
    "crash_loop": ("process_down",),
    "disk_full": ("disk_nearly_full",),
    "partitions_offline": ("partitions_under_min_isr", "partitions_under_replicated"),
    "partitions_under_min_isr": ("partitions_under_replicated",),
    "blocks_missing": ("blocks_under_replicated",),
    "service_down": ("service_degraded",),
    "service_crash_loop": ("service_degraded",),
    "table_missing_records": ("table_stalled",),
    "table_unreadable": ("table_missing_records", "table_stalled", "table_errors"),
}


def covered_keys(found: Problem) -> list[str]:
    """Return the problem's key, and those of its milder stages. It replaces them in the list, but they have not ended."""
    return [found.key, *(replace(found, kind=kind).key for kind in _MILDER.get(found.kind, ()))]


def hidden_keys(found: Problem) -> list[str]:
    """Return the keys whose absence proves nothing while this problem lasts.

    A check reports only the worst that it finds, so an outage of a topic or workload may hide any other problem of it.
    """
    keys = covered_keys(found)
    own = KINDS.get(found.kind)
    if own is not None and own.subject and found.is_critical:
        keys += [f"{name}:{found.subject}" for name, kind in KINDS.items() if kind.subject == own.subject]
    node, _, process = found.subject.partition("/")
    if found.kind == "node_down" or process == "agent":
        keys += [f"runner_down:{node}", f"disk_full:{node}/fleet"]  # only a live agent reports these
    return keys


def problem(kind: str, subject: object, what: str, cause: str, remedy: str, link: str = "/") -> Problem:
    """Return a problem with the severity and the delay of its kind."""
    defaults = KINDS[kind]
    return Problem(
        kind=kind,
        subject=str(subject),
        severity=defaults.severity,
        what=what,
        cause=cause,
        remedy=remedy,
        link=link,
        alert_after_s=defaults.alert_after_s,
    )


def kinds_of(*areas: str) -> set[str]:
    """Return the kinds that the checks of these areas find."""
    return {name for name, kind in KINDS.items() if kind.area in areas}
