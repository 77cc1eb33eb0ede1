"""Handles DescribeAcls, CreateAcls and DeleteAcls on a secured broker. An ACL is a grant on one of Kafka's resource types.

Principals are "User:NAME", "User:*" and "Role:NAME". Grants on znodes and files can be neither seen nor changed here, and no
grant makes a user an administrator. A client that has not signed in is answered as by a broker without an authorizer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final

from loggos.base.errors import NotReadyError
from loggos.base.state_machine import Command, CommandRejectedError, Outcome
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.security.grants import CLUSTER_NAME, PATH_TYPES, WILDCARD, Grant, Operation, ResourceType, stored_host
from loggos.security.state_machine import USERS, ChangeGrants, check_grant
from loggos.streams.broker import Broker
from loggos.streams.kafka import security
from loggos.streams.kafka.apis import Api, Request, Response
from loggos.streams.kafka.authorization import caller_of
from loggos.streams.kafka.callers import Caller

KAFKA_ACLS_PER_COMMAND_MAX: Final = 200  # with the longest names, these still fit into COMMAND_BYTES_MAX
KAFKA_ACL_FILTERS_MAX: Final = 1_000  # per DeleteAcls request; each filter reads all grants
ANY: Final = 1  # in a filter, it matches every resource type, pattern type, operation or permission
DONE: Final = {"error_code": Code.NONE, "error_message": None}
_RESOURCE_TYPES: Final = frozenset(ResourceType) - {*PATH_TYPES, ResourceType.FLEET, ResourceType.BACKUP}
_OPERATIONS: Final = frozenset(Operation) - {Operation.EXEC, Operation.SUPERUSER, Operation.DEPLOY, Operation.PUBLISH}
_SUBJECT_KINDS: Final = {"User": "user", "Role": "role"}


class PatternType(IntEnum):
    """How an ACL's resource name is matched. MATCH occurs only in filters, and finds the ACLs that apply to the name."""

    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


_STORED_PATTERN_TYPES: Final = (PatternType.LITERAL, PatternType.PREFIXED)


class Permission(IntEnum):
    """Kafka's codes for an ACL's permission type: deny or allow."""

    DENY = 2
    ALLOW = 3


def error_fields(failure: KafkaError) -> dict[str, Any]:
    """Return the `error_code` and `error_message` fields of a Kafka response entry that reports the exception `failure`."""
    return {"error_code": failure.code, "error_message": failure.reason}


async def confirm_may_change_users(caller: Caller) -> None:
    """Catch up with the metadata log, and check that the client still has the rights with which its request was authorized.

    A broker that lags behind can still propose commands, and must not do that for a removed administrator. Raises NotReadyError,
    which closes the connection, so that the client retries with its current rights.
    """
    earlier = caller.principal
    if not await caller.access.catch_up():
        raise NotReadyError("this broker has not caught up with the cluster's users and grants")
    latest = caller.access.current_rights(earlier.name, earlier.credential, caller.client.host)
    may_alter = latest is not None and latest.allows(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
    if not may_alter or (earlier.is_admin and not (latest and latest.is_admin)):
        raise NotReadyError("the client's rights have changed")


async def change_users(
    broker: Broker, caller: Caller, command: Command, rejection_code: Code, action: str, **details: object
) -> None:
    """Apply a command of the users state machine, and write it to the audit log unless it is rejected.

    Raises KafkaError with `rejection_code` if it is rejected, or with REQUEST_TIMED_OUT if its outcome is unknown.
    """
    done: asyncio.Future[Outcome | None] = broker.context.env.loop.create_future()
    broker.context.log.propose(USERS, command.encoded(), lambda outcome: None if done.done() else done.set_result(outcome))
    outcome = await done
    if outcome is None:
        caller.audit(action, **details, outcome="unknown")
        raise KafkaError(Code.REQUEST_TIMED_OUT, "the outcome of the change is unknown: check whether it took effect, and retry")
    if not outcome.is_done:
        raise KafkaError(rejection_code, outcome.reason)
    caller.audit(action, **details)


async def _change_grants(broker: Broker, caller: Caller, grants: Sequence[Grant], field: str) -> dict[Grant, dict[str, Any]]:
    """Add the access rights `grants` to the cluster's ACLs if `field` is "add", or delete them if it is "remove".

    Returns, for each grant, the error code and message for the Kafka response.
    """
    results: dict[Grant, dict[str, Any]] = {}
    for first in range(0, len(grants), KAFKA_ACLS_PER_COMMAND_MAX):
        some = tuple(grants[first : first + KAFKA_ACLS_PER_COMMAND_MAX])
        details = {field: "; ".join(map(str, some))}
        try:
            await change_users(broker, caller, ChangeGrants(**{field: some}), Code.POLICY_VIOLATION, "change grants", **details)
            results |= dict.fromkeys(some, DONE)
        except KafkaError as failure:
            results |= dict.fromkeys(some, error_fields(failure))
    return results


# --- grants as ACLs -------------------------------------------------------------------------------------------------------------


def _subject(principal: str) -> str | None:
    kind, _, name = principal.partition(":")
    return f"{_SUBJECT_KINDS[kind]}:{name}" if kind in _SUBJECT_KINDS else None


def _grant(acl: Any) -> Grant:
    """Return the grant for an ACL of a CreateAcls request. Raises KafkaError if it is not valid."""
    subject = _subject(acl.principal)
    host = stored_host(acl.host)
    if subject is None:
        raise KafkaError(Code.INVALID_REQUEST, "the principal must be User:NAME, User:* or Role:NAME")
    if host is None:
        raise KafkaError(Code.INVALID_REQUEST, "the host must be an IP address or *")
    problems = {
        "the resource type is not one of Kafka's": acl.resource_type not in _RESOURCE_TYPES,
        "the pattern type must be LITERAL or PREFIXED": acl.resource_pattern_type not in _STORED_PATTERN_TYPES,
        "the operation is not one of Kafka's": acl.operation not in _OPERATIONS,
        "the permission must be ALLOW or DENY": acl.permission_type not in list(Permission),
        f"the cluster's name is {CLUSTER_NAME}": acl.resource_type == ResourceType.CLUSTER and acl.resource_name != CLUSTER_NAME,
    }
    for reason, is_violated in problems.items():
        if is_violated:
            raise KafkaError(Code.INVALID_REQUEST, reason)
    is_prefix = acl.resource_pattern_type == PatternType.PREFIXED
    is_deny = acl.permission_type == Permission.DENY
    grant = Grant(subject, ResourceType(acl.resource_type), acl.resource_name, Operation(acl.operation), is_prefix, is_deny, host)
    try:
        check_grant(grant)
    except CommandRejectedError as error:
        raise KafkaError(Code.INVALID_REQUEST, str(error)) from None
    return grant


def _pattern_type(grant: Grant) -> PatternType:
    return PatternType.PREFIXED if grant.is_prefix else PatternType.LITERAL


def _permission(grant: Grant) -> Permission:
    return Permission.DENY if grant.is_deny else Permission.ALLOW


def _acl(grant: Grant) -> dict[str, Any]:
    kind, _, name = grant.subject.partition(":")
    return {
        "resource_type": grant.resource,
        "resource_name": grant.name,
        "pattern_type": _pattern_type(grant),
        "principal": f"{kind.capitalize()}:{name}",
        "host": grant.host or WILDCARD,
        "operation": grant.operation,
        "permission_type": _permission(grant),
    }


def _matching(caller: Caller, wanted: Any) -> list[Grant]:
    """Return the stored ACLs that the filter `wanted` of a DescribeAcls or DeleteAcls request matches.

    Raises KafkaError if the filter has an unknown resource type, pattern type, operation or permission.
    """
    is_valid = (
        wanted.resource_type_filter in (ANY, *_RESOURCE_TYPES)
        and wanted.pattern_type_filter in (ANY, *PatternType)
        and wanted.operation in (ANY, *_OPERATIONS)
        and wanted.permission_type in (ANY, *Permission)
    )
    if not is_valid:
        raise KafkaError(Code.INVALID_REQUEST, "the filter has an unknown resource type, pattern type, operation or permission")
    subject = _subject(wanted.principal_filter or "")
    host = stored_host(wanted.host_filter or "")
    return [
        grant
        for grant in caller.access.users.grants
        if (wanted.principal_filter is None or grant.subject == subject)
        and (wanted.host_filter is None or grant.host == host)
        and grant.resource in _RESOURCE_TYPES
        and wanted.resource_type_filter in (ANY, grant.resource)
        and wanted.operation in (ANY, grant.operation)
        and wanted.permission_type in (ANY, _permission(grant))
        and _matches_name(grant, wanted.pattern_type_filter, wanted.resource_name_filter)
    ]


def _matches_name(grant: Grant, pattern_type: int, name: str | None) -> bool:
    if pattern_type == PatternType.MATCH:
        return name is None or grant.covers(grant.resource, name)
    return pattern_type in (ANY, _pattern_type(grant)) and name in (None, grant.name)


# --- requests -------------------------------------------------------------------------------------------------------------------


async def describe_acls(broker: Broker, request: Request) -> Response:
    """Handle DescribeAcls. It first catches up with the metadata log, so it shows every change that was acknowledged."""
    caller = caller_of(request)
    if caller.principal.is_anonymous:
        return security.describe_acls(broker, request)
    await caller.access.catch_up()
    try:
        grants = _matching(caller, request.message)
    except KafkaError as failure:
        return error_fields(failure)
    resources: dict[tuple[int, str, bool], dict[str, Any]] = {}
    for grant in grants:
        acl = _acl(grant)
        resources.setdefault((grant.resource, grant.name, grant.is_prefix), acl | {"acls": []})["acls"].append(acl)
    return {**DONE, "resources": list(resources.values())}


async def create_acls(broker: Broker, request: Request) -> Response:
    """Handle CreateAcls. Creating an ACL that exists succeeds."""
    caller = caller_of(request)
    if caller.principal.is_anonymous:
        return security.create_acls(broker, request)
    await confirm_may_change_users(caller)
    parsed: list[Grant | KafkaError] = []
    for acl in request.message.creations:
        try:
            parsed.append(_grant(acl))
        except KafkaError as failure:
            parsed.append(KafkaError(failure.code, str(failure)))  # without the traceback, which refers to this list
    results = await _change_grants(broker, caller, [each for each in parsed if isinstance(each, Grant)], "add")
    return {"results": [results[each] if isinstance(each, Grant) else error_fields(each) for each in parsed]}


async def delete_acls(broker: Broker, request: Request) -> Response:
    """Handle DeleteAcls. An ACL that several filters match is reported for the first of them."""
    caller = caller_of(request)
    filters = request.message.filters
    if caller.principal.is_anonymous:
        return security.delete_acls(broker, request)
    if len(filters) > KAFKA_ACL_FILTERS_MAX:
        failure = KafkaError(Code.POLICY_VIOLATION, f"a request can have at most {KAFKA_ACL_FILTERS_MAX} filters: send several")
        return {"filter_results": [error_fields(failure)] * len(filters)}
    await confirm_may_change_users(caller)
    return {"filter_results": [await _delete_matching(broker, caller, wanted) for wanted in filters]}


async def _delete_matching(broker: Broker, caller: Caller, wanted: Any) -> dict[str, Any]:
    await asyncio.sleep(0)  # each filter reads all grants, so let other clients in between
    try:
        results = await _change_grants(broker, caller, _matching(caller, wanted), "remove")
    except KafkaError as failure:
        return error_fields(failure)
    return {**DONE, "matching_acls": [_acl(grant) | result for grant, result in results.items()]}


APIS = (
    Api("DescribeAcls", range(4), describe_acls),
    Api("CreateAcls", range(4), create_acls),
    Api("DeleteAcls", range(4), delete_acls),
)
