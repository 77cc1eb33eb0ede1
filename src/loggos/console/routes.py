"""The console's pages, and its actions, which are served at /actions/NAME. sql/routes.py has the SQL editor's forms."""

from __future__ import annotations

from typing import Final

from loggos.console.actions import Action
from loggos.console.admin import alerts, backups, member_actions, members, user_actions, users
from loggos.console.admin.caller import limited_by_grants
from loggos.console.applications import actions as application_actions
from loggos.console.applications import pages as application_pages
from loggos.console.applications.request_page import show_request
from loggos.console.area import Page
from loggos.console.capacity.page import capacity
from loggos.console.coordination import actions as znode_actions
from loggos.console.coordination import lock_actions, locks, sessions, znodes
from loggos.console.files import actions as file_actions
from loggos.console.files import browser, storage
from loggos.console.fleet import actions as fleet_actions
from loggos.console.fleet import nodes, workloads
from loggos.console.fleet.databases import database, databases
from loggos.console.fleet.logs import logs
from loggos.console.jobs import actions as job_actions
from loggos.console.jobs import pages as job_pages
from loggos.console.overview.page import overview
from loggos.console.sql import editor
from loggos.console.streams import actions as stream_actions
from loggos.console.streams import groups, records, topics
from loggos.console.tables.pages import list_tables, show_table

_OF_WORKLOAD = {"show": workloads.workload, "logs": logs, "revisions": workloads.revisions, "events": workloads.events}

PAGES: Final[dict[str, Page]] = {
    "/": limited_by_grants(overview),
    "/applications": limited_by_grants(application_pages.applications),
    "/applications/show": application_pages.application,
    "/applications/logs": application_pages.logs,
    "/applications/requests": application_pages.requests,
    "/applications/request": show_request,
    "/applications/releases": application_pages.releases,
    "/applications/release": application_pages.release,
    "/applications/secrets": application_pages.secrets,
    "/certificates": limited_by_grants(application_pages.certificates),
    "/services": limited_by_grants(workloads.services),
    "/tasks": limited_by_grants(workloads.tasks),
    **{f"/{kind}/{name}": page for kind in ("services", "tasks") for name, page in _OF_WORKLOAD.items()},
    "/databases": limited_by_grants(databases),
    "/databases/show": database,
    "/nodes": nodes.nodes,
    "/nodes/show": nodes.node,
    "/capacity": capacity,
    "/topics": limited_by_grants(topics.list_topics),
    "/topics/show": topics.show_topic,
    "/topics/settings": topics.show_settings,
    "/topics/groups": limited_by_grants(topics.show_consumers),
    "/topics/acls": topics.show_acls,
    "/topics/records": records.show_records,
    "/topics/download": records.download_record,
    "/groups": limited_by_grants(groups.list_groups),
    "/groups/show": groups.show_group,
    "/tables": limited_by_grants(list_tables),
    "/tables/show": show_table,
    "/files": browser.show_path,
    "/files/download": browser.download,
    "/storage": storage.show_storage,
    "/storage/files": storage.show_affected_files,
    "/jobs": job_pages.list_jobs,
    "/jobs/show": job_pages.show_job,
    "/znodes": znodes.show_znode,
    "/locks": limited_by_grants(locks.list_locks),
    "/locks/show": locks.show_lock,
    "/sessions": sessions.list_sessions,
    "/sessions/show": sessions.show_session,
    "/sql": editor.show_editor,
    "/members": members.list_members,
    "/members/show": members.show_member,
    "/users": users.list_users,
    "/users/show": users.show_user,
    "/users/roles": users.list_roles,
    "/users/grants": users.list_grants,
    "/users/public": users.list_public,
    "/backups": backups.list_backups,
    "/alerts": alerts.list_alerts,
}

ACTIONS: Final[dict[str, type[Action]]] = {
    "revert-application": application_actions.RevertApplication,
    "restart-application": application_actions.RestartApplication,
    "start-application": application_actions.StartApplication,
    "begin-maintenance": application_actions.BeginMaintenance,
    "end-maintenance": application_actions.EndMaintenance,
    "stop-application": application_actions.StopApplication,
    "remove-application": application_actions.RemoveApplication,
    "destroy-application": application_actions.DestroyApplication,
    "retry-certificate": application_actions.RetryCertificate,
    "scale": fleet_actions.Scale,
    "revert": fleet_actions.Revert,
    "restart": fleet_actions.Restart,
    "stop": fleet_actions.Stop,
    "remove": fleet_actions.Remove,
    "resume": fleet_actions.Resume,
    "start-run": fleet_actions.StartRun,
    "create-topic": stream_actions.CreateTopic,
    "add-partitions": stream_actions.AddPartitions,
    "alter-topic": stream_actions.AlterTopic,
    "delete-topic": stream_actions.DeleteTopic,
    "send-record": stream_actions.SendRecord,
    "reset-offsets": stream_actions.ResetOffsets,
    "delete-group": stream_actions.DeleteGroup,
    "create-folder": file_actions.CreateFolder,
    "rename-path": file_actions.RenamePath,
    "delete-path": file_actions.DeletePath,
    "set-replication": file_actions.SetReplication,
    "retry-job": job_actions.RetryJob,
    "kill-job": job_actions.KillJob,
    "remove-job": job_actions.RemoveJob,
    "create-znode": znode_actions.CreateZnode,
    "set-znode": znode_actions.SetZnode,
    "delete-znode": znode_actions.DeleteZnode,
    "break-lock": lock_actions.BreakLock,
    "end-lock-delay": lock_actions.EndLockDelay,
    "set-lock-delay": lock_actions.SetLockDelay,
    "remove-lock-delay": lock_actions.RemoveLockDelay,
    "drain": member_actions.Drain,
    "cancel-drain": member_actions.CancelDrain,
    "remove-member": member_actions.RemoveMember,
    "join-command": member_actions.IssueJoinCommand,
    "add-user": user_actions.AddUser,
    "remove-user": user_actions.RemoveUser,
    "rotate-secret": user_actions.RotateSecret,
    "retire-secrets": user_actions.RetireSecrets,
    "set-roles": user_actions.SetRoles,
    "grant": user_actions.AddGrant,
    "revoke": user_actions.Revoke,
}
