"""Handles the SASL, ACL and SCRAM requests as a broker without authentication and authorization does.

ACL requests fail with SECURITY_DISABLED, there are no SCRAM users, and no SASL mechanism is enabled. A secured broker uses
sasl.py, acls.py and scram_admin.py instead.
"""

from __future__ import annotations

from typing import Any

from loggos.protocols.kafka.errors import Code
from loggos.streams.broker import Broker
from loggos.streams.kafka.apis import Api, Request, Response

NO_ACLS = {"error_code": Code.SECURITY_DISABLED, "error_message": "this broker has no authorizer: all operations are allowed"}
NO_USERS = {"error_code": Code.RESOURCE_NOT_FOUND, "error_message": "this broker has no users with passwords"}


def describe_acls(broker: Broker, request: Request) -> Response:
    """Answer Kafka's DescribeAcls request with SECURITY_DISABLED, because this broker does not support ACLs."""
    return NO_ACLS


def create_acls(broker: Broker, request: Request) -> Response:
    """Answer each ACL of Kafka's CreateAcls request with SECURITY_DISABLED, because this broker does not support ACLs."""
    return {"results": [NO_ACLS for _ in request.message.creations]}


def delete_acls(broker: Broker, request: Request) -> Response:
    """Answer each filter of Kafka's DeleteAcls request with SECURITY_DISABLED, because this broker does not support ACLs."""
    return {"filter_results": [NO_ACLS for _ in request.message.filters]}


def describe_users(broker: Broker, request: Request) -> Response:
    """Handle DescribeUserScramCredentials. A request for all users gets an empty list."""
    return {"error_message": None, "results": [_no_user(entry) for entry in request.message.users or ()]}


def alter_users(broker: Broker, request: Request) -> Response:
    """Reject Kafka's AlterUserScramCredentials request, because this broker does not authenticate clients and has no users.

    Setting a credential fails with SECURITY_DISABLED, and deleting one with RESOURCE_NOT_FOUND.
    """
    refused = {"error_code": Code.SECURITY_DISABLED, "error_message": "this broker has no users: clients do not authenticate"}
    answers = {each.name: _no_user(each) for each in request.message.deletions}
    answers |= {each.name: {"user": each.name, **refused} for each in request.message.upsertions}
    return {"results": list(answers.values())}


def _no_user(entry: Any) -> dict[str, Any]:
    return {"user": entry.name, **NO_USERS}


def sasl_handshake(broker: Broker, request: Request) -> Response:
    """Answer Kafka's SaslHandshake request with ILLEGAL_SASL_STATE, because this broker does not support authentication."""
    return {"error_code": Code.ILLEGAL_SASL_STATE}


def sasl_authenticate(broker: Broker, request: Request) -> Response:
    """Answer Kafka's SaslAuthenticate request with ILLEGAL_SASL_STATE, because this broker does not support authentication."""
    reason = "this listener does not support authentication: use security.protocol=PLAINTEXT"
    return {"error_code": Code.ILLEGAL_SASL_STATE, "error_message": reason}


APIS = (
    Api("SaslHandshake", range(2), sasl_handshake),
    Api("SaslAuthenticate", range(3), sasl_authenticate),
    Api("DescribeAcls", range(4), describe_acls),
    Api("CreateAcls", range(4), create_acls),
    Api("DeleteAcls", range(4), delete_acls),
    Api("DescribeUserScramCredentials", range(1), describe_users),
    Api("AlterUserScramCredentials", range(1), alter_users),
)
