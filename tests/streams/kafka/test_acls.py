"""Kafka's requests that manage ACLs and SCRAM passwords, on a secured broker."""

from __future__ import annotations

import hashlib
import logging

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.security.credentials import make_credential
from loggos.security.grants import CLUSTER_NAME, Grant, Operation, ResourceType
from loggos.security.state_machine import (
    NODE_USER,
    RESOURCE_NAME_CHARS_MAX,
    USERS,
    AddUser,
    AlterScram,
    ChangeGrants,
    RemoveUser,
    SetRoles,
)
from loggos.streams.kafka.acls import ANY, KAFKA_ACLS_PER_COMMAND_MAX, PatternType, Permission
from tests.own_logs import own_records
from tests.streams.kafka.secured_broker import HOST, SECRET, secured_broker
from tests.streams.kafka.test_sasl import is_served, scram

TOPIC = ResourceType.TOPIC
MANAGER = (Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
ZNODES = Grant("user:ann", ResourceType.ZNODE, "/app", Operation.ALL, True)


@pytest.fixture
def broker():
    with secured_broker() as broker:
        yield broker


@pytest.fixture
def admin(broker):
    return broker.client(roles=("admin",))


def acl(name="t", **fields):
    allowed = {"operation": Operation.READ, "permission_type": Permission.ALLOW}
    return {"resource_type": TOPIC, "resource_name": name, "principal": "User:ann", "host": "*", **allowed, **fields}


def acl_filter(**fields):
    nothing = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    return dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY) | nothing | fields


def create(client, *acls):
    return [each.error_code for each in client.request("CreateAcls", 3, {"creations": acls}).results]


def described(client, **fields):
    return sorted(each.resource_name for each in client.request("DescribeAcls", 3, acl_filter(**fields)).resources)


def upsertion(name, password="password", **fields):
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4097)
    return {"name": name, "mechanism": 1, "iterations": 4097, "salt": b"salt", "salted_password": salted, **fields}


def alter(client, *upsertions, deletions=()):
    message = {"upsertions": upsertions, "deletions": [{"name": name, "mechanism": 1} for name in deletions]}
    return [each.error_code for each in client.request("AlterUserScramCredentials", 0, message).results]


def test_acls_are_grants_of_users_and_roles(broker, admin, caplog):
    broker.add_topic("t")
    broker.add_user("ann", roles=("readers",))
    sees = lambda: bool(broker.signed_in("ann").request("Metadata", 12, {"topics": None}).topics)
    denial = acl(operation=Operation.ALL, permission_type=Permission.DENY)
    with caplog.at_level(logging.INFO, "loggos"):
        assert not sees()
        assert create(admin, acl(principal="Role:readers"), denial | {"host": "192.0.2.8"}) == [0, 0] and sees()
        assert create(admin, denial | {"host": HOST}) == [0] and not sees()
        deleted = admin.request("DeleteAcls", 3, {"filters": [acl_filter(host_filter=HOST)]}).filter_results[0].matching_acls
        assert [(each.principal, each.host, each.error_code) for each in deleted] == [("User:ann", HOST, 0)] and sees()
    (resource,) = admin.request("DescribeAcls", 1, acl_filter()).resources
    assert [(each.principal, each.host) for each in resource.acls] == [("Role:readers", "*"), ("User:ann", "192.0.2.8")]
    audited = [record.args for record in caplog.records if record.msg == "audit administration"]
    assert [(each["user"], "add" in each, "remove" in each) for each in audited] == [("user1", True, False)] * 2 + [
        ("user1", False, True)
    ]
    assert "role:readers" in audited[0]["add"]


def test_filters_match_as_in_kafka(admin):
    prefixed = {"resource_pattern_type": PatternType.PREFIXED}
    create(
        admin, acl("abc"), acl("*", principal="User:*"), acl("ab", **prefixed), acl("b", **prefixed), acl("g", resource_type=3)
    )
    assert described(admin, resource_name_filter="abc", pattern_type_filter=PatternType.MATCH) == ["*", "ab", "abc"]
    assert described(admin, resource_name_filter="abc") == ["abc"]
    assert described(admin, pattern_type_filter=PatternType.PREFIXED) == ["ab", "b"]
    assert described(admin, resource_type_filter=3) == ["g"]
    assert described(admin, principal_filter="User:*") == ["*"]
    assert len(described(admin, host_filter="*", operation=Operation.READ)) == 5
    for nothing in ({"principal_filter": "ann"}, {"host_filter": ""}, {"operation": Operation.DESCRIBE}, {"permission_type": 2}):
        assert not described(admin, **nothing)
    assert admin.request("DescribeAcls", 3, acl_filter(operation=0)).error_code == Code.INVALID_REQUEST


def test_invalid_acls_fail_one_by_one(broker, admin):
    invalid = [acl(""), acl(principal="ann"), acl(principal="User:a b"), acl(host="example"), acl(operation=ANY)]
    invalid += [
        acl(permission_type=ANY),
        acl(resource_pattern_type=2),
        acl(resource_type=ANY),
        acl(resource_type=ResourceType.CLUSTER),
    ]
    assert create(admin, acl(), *invalid, acl()) == [0, *[Code.INVALID_REQUEST] * len(invalid), 0]
    assert len(broker.users.grants) == 1


def test_many_long_acls_take_several_commands(broker, admin):
    count = KAFKA_ACLS_PER_COMMAND_MAX + 1
    assert create(admin, *[acl(str(number).ljust(RESOURCE_NAME_CHARS_MAX, "x")) for number in range(count)]) == [0] * count
    assert len(admin.request("DeleteAcls", 3, {"filters": [acl_filter()]}).filter_results[0].matching_acls) == count
    assert not broker.users.grants


def test_grants_on_znodes_and_files_are_out_of_reach(broker, admin):
    broker.change(ChangeGrants((ZNODES,)))
    paths = [acl("/", resource_type=resource) for resource in (ResourceType.ZNODE, ResourceType.FILE)]
    assert create(admin, *paths) == [Code.INVALID_REQUEST] * 2 and not described(admin)
    admin.request("DeleteAcls", 3, {"filters": [acl_filter(), acl_filter(resource_type_filter=ResourceType.ZNODE)]})
    assert list(broker.users.grants) == [ZNODES]


def test_a_client_that_changes_its_own_rights_or_password_gets_the_response_first(broker):
    manager = broker.client(MANAGER)
    assert not manager.request("DeleteAcls", 3, {"filters": [acl_filter()]}).filter_results[0].error_code
    assert create(manager, acl()) == [Code.CLUSTER_AUTHORIZATION_FAILED]
    broker.change(AddUser("boss", ("admin",), make_credential("boss", SECRET)))
    boss = broker.signed_in("boss")
    assert alter(boss, upsertion("boss")) == [0]
    assert not is_served(boss)


def test_an_anonymous_client_manages_nothing():
    with secured_broker("mixed") as broker:
        client = broker.connect()
        assert create(client, acl()) == alter(client, upsertion("ann")) == [Code.SECURITY_DISABLED]
        assert client.request("DeleteAcls", 3, {"filters": [acl_filter()]}).filter_results[0].error_code == Code.SECURITY_DISABLED
        assert client.request("DescribeAcls", 3, acl_filter()).error_code == Code.SECURITY_DISABLED
        broker.change(AddUser("ann", (), make_credential("ann", SECRET)))
        assert not client.request("DescribeUserScramCredentials", 0, {"users": None}).results


def test_a_scram_password_is_set_changed_and_deleted(broker, caplog):
    manager = broker.client(MANAGER)
    with caplog.at_level(logging.INFO, "loggos"):
        assert alter(manager, upsertion("ann")) == [0]
    assert [(each.args["action"], each.args["name"]) for each in own_records(caplog)] == [("set SCRAM password", "ann")]
    (ann,) = manager.request("DescribeUserScramCredentials", 0, {"users": None}).results
    assert (ann.user, [(each.mechanism, each.iterations) for each in ann.credential_infos]) == ("ann", [(1, 4097)])
    first, second = broker.connect(), broker.connect()
    assert not scram(first, "ann", "password")[0].error_code
    assert alter(manager, upsertion("ann", "other")) == [0] and first.is_closed
    assert scram(broker.connect(), "ann", "password")[0].error_code and not scram(second, "ann", "other")[0].error_code
    assert alter(manager, deletions=["ann"]) == [0] and second.is_closed
    assert alter(manager, deletions=["ann"]) == [Code.RESOURCE_NOT_FOUND]
    results = manager.request(
        "DescribeUserScramCredentials", 0, {"users": [{"name": name} for name in ("ann", "b", "b")]}
    ).results
    assert [each.error_code for each in results] == [Code.RESOURCE_NOT_FOUND, Code.DUPLICATE_RESOURCE]


def test_one_request_sets_both_mechanisms_and_each_can_be_changed_alone(broker, admin):
    """Kafka's manual sets both at once: `--add-config 'SCRAM-SHA-256=[password=…],SCRAM-SHA-512=[password=…]'`."""
    sha_512 = upsertion("ann", mechanism=2, salted_password=hashlib.pbkdf2_hmac("sha512", b"password", b"salt", 4097))
    works = lambda: [not scram(broker.connect(), "ann", "password", f"SCRAM-SHA-{bits}")[0].error_code for bits in (256, 512)]
    assert alter(admin, upsertion("ann"), sha_512 | {"iterations": 1}) == [Code.UNACCEPTABLE_CREDENTIAL]
    assert "ann" not in broker.users.users
    assert alter(admin, upsertion("ann"), sha_512) == [0] and works() == [True, True]
    connected = broker.connect()
    assert not scram(connected, "ann", "password")[0].error_code
    assert alter(admin, deletions=["ann"]) == [0] and works() == [False, True] and connected.is_closed


def test_a_password_replaces_a_generated_secret_for_all_mechanisms(broker, admin):
    broker.change(AddUser("ann", (), make_credential("ann", SECRET)))
    before = broker.signed_in("ann")
    assert alter(admin, upsertion("ann")) == [0] and before.is_closed
    assert broker.connect().sign_in("ann").error_code and scram(broker.connect(), "ann", SECRET, "SCRAM-SHA-512")[0].error_code


def test_unacceptable_passwords(broker, admin):
    bad = [
        {"iterations": 4095},
        {"iterations": 16_385},
        {"salt": b""},
        {"salted_password": b"short"},
        {"name": ""},
        {"name": NODE_USER},
    ]
    entries = [upsertion(f"u{number}") | fields for number, fields in enumerate(bad)]
    assert alter(admin, *entries) == [Code.UNACCEPTABLE_CREDENTIAL] * len(bad)
    assert alter(admin, upsertion("ann", mechanism=0)) == [Code.UNSUPPORTED_SASL_MECHANISM]
    assert alter(admin, upsertion("ann"), deletions=["ann"]) == [Code.DUPLICATE_RESOURCE]
    assert len(broker.users.users) == 1


def test_only_an_administrator_can_take_over_a_user_who_is_more_than_a_kafka_client(broker):
    manager = broker.client((Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME))
    broker.change(AddUser("root", ("admin",), make_credential("root", SECRET)))
    broker.add_user("generated")
    broker.change(ChangeGrants((ZNODES,)))
    users = list(broker.users.users)
    for name in ("root", "generated", "ann"):
        assert alter(manager, upsertion(name)) == alter(manager, deletions=[name]) == [Code.CLUSTER_AUTHORIZATION_FAILED]
        # The state machine checks again, because the user may have changed since the broker looked.
        assert not broker.call(broker.log.apply, USERS, AlterScram(name, is_delegated=True).encoded()).is_done
    assert list(broker.users.users) == users


@pytest.mark.parametrize("unapplied", [RemoveUser("former"), SetRoles("former", ()), None], ids=["removed", "demoted", "cut-off"])
@pytest.mark.parametrize("api", ["CreateAcls", "DeleteAcls", "AlterUserScramCredentials"])
def test_a_broker_that_is_behind_changes_no_rights_for_a_former_administrator(broker, api, unapplied):
    broker.add_user("root", MANAGER, roles=("admin",))
    broker.add_user("former", roles=("admin",))
    former = broker.signed_in("former")
    before = broker.users.users.get("root"), list(broker.users.grants)
    if unapplied is None:
        broker.log.has_quorum = False
    else:
        broker.log.on_barrier = lambda: broker.log.apply(USERS, unapplied.encoded())
    version, message = {
        "CreateAcls": (3, {"creations": [acl()]}),
        "DeleteAcls": (3, {"filters": [acl_filter()]}),
        "AlterUserScramCredentials": (0, {"upsertions": [upsertion("root")], "deletions": []}),
    }[api]
    assert former.request(api, version, message) is None
    broker.log.has_quorum = True
    assert described(broker.signed_in("root")) == [CLUSTER_NAME]
    assert (broker.users.users.get("root"), list(broker.users.grants)) == before
