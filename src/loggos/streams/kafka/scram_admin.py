"""Handles DescribeUserScramCredentials and AlterUserScramCredentials on a secured broker (KIP-554).

The client sends a salted password, so the cluster never learns the password itself, and it works with SCRAM only. A client that
has not signed in is answered as by a broker without users.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from typing import Any, Final

from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.security.credentials import SCRAM_HASHES, SCRAM_ITERATIONS, ScramVerifier, scram_verifier
from loggos.security.state_machine import AlterScram, UsersStateMachine
from loggos.streams.broker import Broker
from loggos.streams.kafka import security
from loggos.streams.kafka.acls import DONE, change_users, confirm_may_change_users, error_fields
from loggos.streams.kafka.apis import Api, Request, Response
from loggos.streams.kafka.authorization import caller_of
from loggos.streams.kafka.callers import Caller

MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}  # by their numbers in Kafka's protocol
ITERATIONS: Final = range(SCRAM_ITERATIONS, 16_384 + 1)  # as in Apache Kafka
SALT_BYTES: Final = range(1, 256 + 1)
_TWICE: Final = {"error_code": Code.DUPLICATE_RESOURCE, "error_message": "the request names this user more than once"}


def _iterations(users: UsersStateMachine, name: str) -> dict[str, int]:
    """Return the SCRAM iteration count of the user's newest password, by mechanism. The result is empty for an unknown user."""
    user = users.users.get(name)
    credentials = user.credentials if user is not None else ()
    return {verifier.mechanism: verifier.iterations for credential in credentials for verifier in credential.scram}


async def describe_users(broker: Broker, request: Request) -> Response:
    """Handle DescribeUserScramCredentials. A request without names lists all users that can sign in with SCRAM."""
    caller = caller_of(request)
    if caller.principal.is_anonymous:
        return security.describe_users(broker, request)
    await caller.access.catch_up()
    users = caller.access.users
    names = [entry.name for entry in request.message.users or ()]
    counts = Counter(names or sorted([user.name for user in users.users if _iterations(users, user.name)]))
    results = [{"user": name, **(_TWICE if count > 1 else _describe(users, name))} for name, count in counts.items()]
    return {**DONE, "results": results}


def _describe(users: UsersStateMachine, name: str) -> dict[str, Any]:
    iterations = _iterations(users, name)
    if not iterations:
        return {"error_code": Code.RESOURCE_NOT_FOUND, "error_message": "there is no such user with a SCRAM credential"}
    infos = [{"mechanism": number, "iterations": iterations[each]} for number, each in MECHANISMS.items() if each in iterations]
    return {**DONE, "credential_infos": infos}


async def alter_users(broker: Broker, request: Request) -> Response:
    """Handle AlterUserScramCredentials. A request can make one change for each user and mechanism."""
    caller = caller_of(request)
    if caller.principal.is_anonymous:
        return security.alter_users(broker, request)
    await confirm_may_change_users(caller)
    by_user: dict[str, list[Any]] = {}
    for entry in (*request.message.deletions, *request.message.upsertions):
        by_user.setdefault(entry.name, []).append(entry)
    results = []
    for name, entries in by_user.items():
        try:
            await _alter(broker, caller, name, entries)
            results.append({"user": name, **DONE})
        except KafkaError as failure:
            results.append({"user": name, **error_fields(failure)})
    return {"results": results}


async def _alter(broker: Broker, caller: Caller, name: str, entries: list[Any]) -> None:
    """Set or delete the SCRAM passwords of the user `name`, all or none, as `entries` of the request ask.

    Raises KafkaError if a change is invalid or not allowed, or if it is unknown whether the changes were committed.
    """
    users = caller.access.users
    if any(entry.mechanism not in MECHANISMS for entry in entries):
        raise KafkaError(Code.UNSUPPORTED_SASL_MECHANISM, f"the mechanism must be {' or '.join(MECHANISMS.values())}")
    changes = {MECHANISMS[entry.mechanism]: entry for entry in entries}
    if len(changes) < len(entries):
        raise KafkaError(Code.DUPLICATE_RESOURCE, "the request changes this user's password twice for one mechanism")
    is_delegated = not caller.principal.is_admin
    if is_delegated and not users.is_kafka_only(name):
        caller.access.record_denial(caller.principal, "alter the secret of user", name, caller.client)
        reason = "only an administrator may change a user that has a role, a generated secret, or grants on znodes or files"
        raise KafkaError(Code.CLUSTER_AUTHORIZATION_FAILED, reason)
    deleted = tuple([mechanism for mechanism, entry in changes.items() if not hasattr(entry, "salted_password")])
    for mechanism in deleted:
        if mechanism not in _iterations(users, name):
            raise KafkaError(Code.RESOURCE_NOT_FOUND, f"there is no such user with a {mechanism} credential")
    verifiers = tuple([_verifier(mechanism, entry) for mechanism, entry in changes.items() if mechanism not in deleted])
    action = "set SCRAM password" if verifiers else "delete SCRAM password"
    details = {"name": name, "mechanism": ",".join([each.mechanism for each in verifiers] or deleted)}
    details |= {"deleted": ",".join(deleted)} if verifiers and deleted else {}
    command = AlterScram(name, verifiers, deleted, is_delegated)
    await change_users(broker, caller, command, Code.UNACCEPTABLE_CREDENTIAL, action, **details)


def _verifier(mechanism: str, entry: Any) -> ScramVerifier:
    """Return the SCRAM keys to store for the salted password in `entry`, from an AlterUserScramCredentials request.

    Raises KafkaError if the iteration count, or the length of the salt or of the salted password, is out of range.
    """
    digest_bytes = hashlib.new(SCRAM_HASHES[mechanism]).digest_size
    problems = {
        f"the iterations must be between {ITERATIONS[0]} and {ITERATIONS[-1]}": entry.iterations not in ITERATIONS,
        f"the salt must have {SALT_BYTES[0]} to {SALT_BYTES[-1]} bytes": len(entry.salt) not in SALT_BYTES,
        f"the salted password must have {digest_bytes} bytes": len(entry.salted_password) != digest_bytes,
    }
    for reason, is_violated in problems.items():
        if is_violated:
            raise KafkaError(Code.UNACCEPTABLE_CREDENTIAL, reason)
    return scram_verifier(mechanism, entry.salted_password, entry.salt, entry.iterations)


APIS = (Api("DescribeUserScramCredentials", range(1), describe_users), Api("AlterUserScramCredentials", range(1), alter_users))
