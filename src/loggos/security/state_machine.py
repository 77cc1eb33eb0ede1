"""The replicated state machine that stores users, their credentials, roles and ACLs, and whether authentication is required.

Log commands carry secrets only hashed or, for access keys, encrypted (safety rule 38). Roles are not created separately: a role
exists as soon as a user or an ACL entry names it.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from loggos.base.events import Event, TaskAdmitted, TaskEnded, UserRemoved
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table
from loggos.security.access_keys import AccessKeys
from loggos.security.credentials import Credential, ScramVerifier
from loggos.security.grants import (
    ADMIN_ROLE,
    PATH_TYPES,
    WILDCARD,
    Grant,
    Operation,
    Principal,
    ResourceType,
    role_subject,
    user_subject,
)
from loggos.security.join_tokens import JoinTokens
from loggos.security.task_logins import READ_OPERATIONS, WORKLOAD_SUFFIX, TaskLogin, TaskLogins, lent_bucket_grants

USERS: Final = 5  # the state machine's id
NODE_USER: Final = "loggos-node"  # a built-in administrator, whose secret is derived from a node's secrets directory
USERS_MAX: Final = 10_000
FORMER_USERS_LEVEL: Final = 9
FORMER_USERS_MAX: Final = 100_000  # a few megabytes; the names of users that are removed beyond that are not kept
ROLES_PER_USER_MAX: Final = 64
CREDENTIALS_PER_USER_MAX: Final = 8
GRANTS_MAX: Final = 100_000
GRANTS_PER_SUBJECT_MAX: Final = 2_000  # a check reads all grants of the user
GRANTS_PER_COMMAND_MAX: Final = 1_000
RESOURCE_NAME_CHARS_MAX: Final = 1_024
# No colon, because digest and Basic authentication split at it, and no comma or "=", which SCRAM would have to escape.
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
_ENFORCED: Final = "enforced"


class User(Record, frozen=True):
    """The stored record of a user account: its name, roles and hashed secrets, of which it has several during a rotation."""

    name: str
    roles: tuple[str, ...] = ()
    credentials: tuple[Credential, ...] = ()


class FormerUser(Record, frozen=True):
    """The stored name of a removed user. Files and znode ACLs may still name it, so a later user would inherit their access."""

    name: str


class Switch(Record, frozen=True):
    """A stored record whose presence turns on the cluster-wide security setting `name`, such as mandatory authentication."""

    name: str


class AddUser(Command, frozen=True, tag=1):
    """Log command that creates a user with the given roles and one hashed secret."""

    name: str
    roles: tuple[str, ...]
    credential: Credential


class RemoveUser(Command, frozen=True, tag=2):
    """Log command that removes a user and its ACL entries, so that a later user of that name does not inherit them."""

    name: str


class RotateSecret(Command, frozen=True, tag=3):
    """Log command that gives a user another secret.

    With `keep_old`, all of the user's earlier secrets stay valid. Otherwise only the one with the id `keep_id` does, if any,
    and the user's access keys are revoked, because a leaked secret may have created them. The result is the number of those keys.
    """

    name: str
    credential: Credential
    keep_old: bool
    keep_id: int | None = None


class RetireSecrets(Command, frozen=True, tag=4):
    """Log command that finishes the rotation of a user's secret, by removing all of the user's secrets except the latest."""

    name: str


class SetRoles(Command, frozen=True, tag=5):
    """Log command that replaces the roles of the user `name` with `roles`."""

    name: str
    roles: tuple[str, ...]


class ChangeGrants(Command, frozen=True, tag=6):
    """Log command that adds and removes ACL entries. Its result is the number of entries that were actually added or removed."""

    add: tuple[Grant, ...] = ()
    remove: tuple[Grant, ...] = ()


class AlterScram(Command, frozen=True, tag=7):
    """Log command for Kafka's AlterUserScramCredentials, which sets and deletes a user's SCRAM verifiers.

    A missing user is created. A generated secret is removed as a whole, so that it does not stay valid for other ways of signing
    in. A password that was set in this way keeps its verifier for the other mechanism, as in Kafka. `is_delegated` means that the
    requester is not an administrator, and may therefore change only users that have no rights outside Kafka.
    """

    name: str
    upsert: tuple[ScramVerifier, ...] = ()
    delete: tuple[str, ...] = ()
    is_delegated: bool = False


class Enforce(Command, frozen=True, tag=8):
    """Log command that makes all nodes require TLS and authentication on every connection, permanently."""


class UsersStateMachine(TableStateMachine):
    """The replicated state machine that stores users, ACLs, tokens for joining nodes, and whether clients must authenticate."""

    ID = USERS
    LEVEL = 5
    EMITS = (UserRemoved,)
    CONSUMES = (TaskAdmitted, TaskEnded)

    def __init__(self) -> None:
        self.users: Table[str, User] = Table(User, lambda user: user.name)
        self.grants: Table[Grant, Grant] = Table(Grant, lambda grant: grant)
        self.switches: Table[str, Switch] = Table(Switch, lambda switch: switch.name)
        self._by_subject = self.grants.group(lambda grant: grant.subject)
        self._by_admin = self.users.group(lambda user: ADMIN_ROLE in user.roles)
        self.join_tokens = JoinTokens()
        self.task_logins = TaskLogins()
        self.access_keys = AccessKeys(self.task_logins, self._require)
        self.former_users: Table[str, FormerUser] = Table(FormerUser, lambda user: user.name)
        logins = (self.join_tokens.table, self.task_logins.table, self.access_keys.table)
        super().__init__(
            (self.users, self.grants, self.switches, *logins, self.former_users),
            {
                AddUser: self._add_user,
                RemoveUser: self._remove_user,
                RotateSecret: self._rotate_secret,
                RetireSecrets: self._retire_secrets,
                SetRoles: self._set_roles,
                ChangeGrants: self._change_grants,
                AlterScram: self._alter_scram,
                Enforce: self._enforce,
                **self.join_tokens.handlers,
                **self.access_keys.handlers,
            },
        )

    @property
    def is_enforced(self) -> bool:
        """Whether the cluster requires TLS and authentication on every connection, as it does after `loggos secure enforce`."""
        return _ENFORCED in self.switches

    def principal(self, name: str, credential: int, host: str) -> Principal | None:
        """Return the roles and ACL entries that apply to the user `name` when it connects from `host`, as a `Principal`.

        `credential` is the id of the secret with which it signed in. Return None if the user or that secret has been removed.
        """
        if (login := self.task_login(credential)) is not None:
            return self._task_principal(login, credential, host)
        user = self.users.get(name)
        key = self.access_keys.with_credential(credential)
        if user is None or not ((key and key.user == name) or any(each.id == credential for each in user.credentials)):
            return None
        return self._principal_of(user, credential, host)

    def task_login(self, credential: int) -> TaskLogin | None:
        """Return the login of the task whose password or access key has this id, or None."""
        key = self.access_keys.with_credential(credential)
        return key.login if key is not None else self.task_logins.table.get(-credential)

    def has_user(self, name: str) -> bool:
        """Return whether `name` is that of a user, or of a workload that has a live task."""
        return name in self.users or self.task_logins.has_user(name)

    def handle_event(self, index: Index, stamps: Stamps, event: Event) -> bool:
        """Add the login of a fleet's task that is admitted, or remove that of one that has ended."""
        if isinstance(event, TaskAdmitted) and not event.user.endswith(WORKLOAD_SUFFIX) and event.user not in self.users:
            return False  # the task needs the rights of its submitter, and that user was removed
        if isinstance(event, TaskEnded):
            self.access_keys.end_task(event.task, stamps.wall_ms)
        return self.task_logins.handle_event(event)

    def _task_principal(self, login: TaskLogin, credential: int, host: str) -> Principal:
        """Return a task's rights: those of its roles, and on the fleet and its bucket those that its submitter has at present."""
        submitter = User(NODE_USER, (ADMIN_ROLE,)) if login.submitter == NODE_USER else self.users.get(login.submitter)
        if submitter is not None and submitter.name == login.user:
            return self._principal_of(submitter, credential, host)
        own = self._principal_of(User(login.user, login.roles), credential, host)
        if login.znodes and not own.is_unrestricted:
            grant = Grant(user_subject(login.user), ResourceType.ZNODE, login.znodes, Operation.ALL, is_prefix=True)
            own = Principal(own.name, own.roles, (*own.grants, grant), own.credential)
        if not (login.may_submit or login.bucket or login.read_bucket) or submitter is None or own.is_unrestricted:
            return own
        lender = self._principal_of(submitter, 0, host)
        lent = lent_bucket_grants(lender, login.bucket) if login.bucket else []
        lent += lent_bucket_grants(lender, login.read_bucket, READ_OPERATIONS) if login.read_bucket else []
        if login.may_submit and lender.is_unrestricted:
            lent.append(Grant(user_subject(login.user), ResourceType.FLEET, WILDCARD, Operation.ALL))
        elif login.may_submit:
            lent += [each for each in lender.grants if each.resource is ResourceType.FLEET]
        return Principal(own.name, own.roles, (*own.grants, *lent), own.credential)

    def _principal_of(self, user: User, credential: int, host: str) -> Principal:
        name = user.name
        if ADMIN_ROLE in user.roles:
            return Principal(name, user.roles, (), credential, is_unrestricted=True)
        subjects = (user_subject(name), user_subject(WILDCARD), *map(role_subject, user.roles))
        grants = tuple(grant for subject in subjects for grant in self._by_subject.of(subject) if grant.host in ("", host))
        return Principal(name, user.roles, grants, credential)

    def is_kafka_only(self, name: str) -> bool:
        """Return whether the user `name` is confined to Kafka, so that a non-administrator may be allowed to change its password.

        That is so if it has no role, no secret that the cluster generated, and no ACL entry of its own on znodes, files or
        backups, or if it does not exist.
        """
        user = self.users.get(name) or User(name)
        beyond_kafka = (*PATH_TYPES, ResourceType.BACKUP)
        has_other_grants = any(grant.resource in beyond_kafka for grant in self._by_subject.of(user_subject(name)))
        return not (user.roles or has_other_grants or any(credential.sha256 for credential in user.credentials))

    def _add_user(self, command: AddUser, index: Index, stamps: Stamps) -> int:
        if command.name in self.users:
            raise CommandRejectedError(f"user {command.name} already exists: `loggos user rotate` gives it another secret")
        self._check_may_add(command.name)
        self.users.put(User(command.name, _checked_roles(command.roles), (_dated(command.credential, index, stamps),)))
        if command.name in self.former_users:
            self.former_users.drop(command.name)
        return 0

    def _remove_user(self, command: RemoveUser, index: Index, stamps: Stamps) -> int:
        self._check_not_last_admin(self._require(command.name))
        self.users.drop(command.name)
        if stamps.level >= FORMER_USERS_LEVEL and len(self.former_users) < FORMER_USERS_MAX:
            self.former_users.put(FormerUser(command.name))
        self.task_logins.forget_submitter(command.name)
        self.access_keys.forget_user(command.name)
        self.emit(UserRemoved(command.name))
        for grant in self._by_subject.of(user_subject(command.name)):
            self.grants.drop(grant)
        return 0

    def _rotate_secret(self, command: RotateSecret, index: Index, stamps: Stamps) -> int:
        user = self._require(command.name)
        kept = [each for each in user.credentials if command.keep_old or each.id == command.keep_id]
        self._put_credentials(user, (*kept, _dated(command.credential, index, stamps)))
        return 0 if command.keep_old else self.access_keys.revoke_all(user.name)

    def _retire_secrets(self, command: RetireSecrets, index: Index, stamps: Stamps) -> int:
        user = self._require(command.name)
        self._put_credentials(user, user.credentials[-1:])
        return len(user.credentials[:-1])

    def _set_roles(self, command: SetRoles, index: Index, stamps: Stamps) -> int:
        user = self._require(command.name)
        roles = _checked_roles(command.roles)
        if ADMIN_ROLE not in roles:
            self._check_not_last_admin(user)
        self.users.put(replace(user, roles=roles))
        return 0

    def _change_grants(self, command: ChangeGrants, index: Index, stamps: Stamps) -> int:
        if len(command.add) + len(command.remove) > GRANTS_PER_COMMAND_MAX:
            raise CommandRejectedError(f"at most {GRANTS_PER_COMMAND_MAX} grants can change at once")
        for grant in command.add:
            check_grant(grant)
        removed = [grant for grant in dict.fromkeys(command.remove) if grant in self.grants and grant not in command.add]
        added = [grant for grant in dict.fromkeys(command.add) if grant not in self.grants]
        if len(self.grants) + len(added) > GRANTS_MAX:
            raise CommandRejectedError(f"the cluster has the maximum of {GRANTS_MAX} grants: use prefixes and roles")
        counts: dict[str, int] = {}
        for grant in added:
            counts[grant.subject] = counts.get(grant.subject, self._by_subject.count(grant.subject)) + 1
            if counts[grant.subject] > GRANTS_PER_SUBJECT_MAX:
                raise CommandRejectedError(f"{grant.subject} has the maximum of {GRANTS_PER_SUBJECT_MAX} grants: use prefixes")
        for grant in removed:
            self.grants.drop(grant)
        for grant in added:
            self.grants.put(grant)
        return len(removed) + len(added)

    def _alter_scram(self, command: AlterScram, index: Index, stamps: Stamps) -> int:
        if command.is_delegated and not self.is_kafka_only(command.name):
            raise CommandRejectedError(f"only an administrator may change the secrets of user {command.name}")
        user = self.users.get(command.name)
        if user is None:
            self._check_may_add(command.name)
            if command.name in self.former_users:
                raise CommandRejectedError(former_name_refusal(command.name))
            user = User(command.name)
        present = {verifier.mechanism for credential in user.credentials for verifier in credential.scram}
        if not present.issuperset(command.delete):
            raise CommandRejectedError(f"user {command.name} has no such SCRAM credential")
        changed = {*command.delete, *(verifier.mechanism for verifier in command.upsert)}
        credentials = [each for each in user.credentials if changed.isdisjoint(one.mechanism for one in each.scram)]
        # These move to a credential with another id, so that every connection that used the changed password is closed.
        passwords = [each for each in user.credentials if not each.sha256 and each not in credentials]
        kept = [verifier for each in passwords for verifier in each.scram if verifier.mechanism not in changed]
        if command.upsert or kept:
            credentials.append(_dated(Credential(scram=(*kept, *command.upsert)), index, stamps))
        self._put_credentials(user, tuple(credentials))
        return 0

    def _enforce(self, command: Enforce, index: Index, stamps: Stamps) -> int:
        self.switches.put(Switch(_ENFORCED))
        return 0

    def _put_credentials(self, user: User, credentials: tuple[Credential, ...]) -> None:
        if len(credentials) > CREDENTIALS_PER_USER_MAX:
            limit = f"user {user.name} has the maximum of {CREDENTIALS_PER_USER_MAX} secrets"
            raise CommandRejectedError(f"{limit}: remove the old ones with `loggos user rotate {user.name} --finish`")
        self.users.put(replace(user, credentials=credentials))

    def _require(self, name: str) -> User:
        user = self.users.get(name)
        if user is None:
            raise CommandRejectedError(f"user {name} does not exist. List what exists with `loggos user ls`")
        return user

    def _check_may_add(self, name: str) -> None:
        _check_name(name, "user")
        if name == NODE_USER:
            raise CommandRejectedError(f"the name {NODE_USER} is reserved for the nodes: choose another")
        if len(self.users) >= USERS_MAX:
            raise CommandRejectedError(f"the cluster has the maximum of {USERS_MAX} users: remove one first")

    def _check_not_last_admin(self, user: User) -> None:
        if ADMIN_ROLE in user.roles and self._by_admin.count(True) == 1:
            raise CommandRejectedError(f"{user.name} is the only user with the role {ADMIN_ROLE}: add another one first")


def former_name_refusal(name: str) -> str:
    """Return why a user with the name of a removed one is not added."""
    return (
        f"a removed user had the name {name}, so this user would own its files and match its znode ACLs: choose another name, "
        f"or run `loggos user add {name} --reuse-name` if it is the same person or program"
    )


def check_grant(grant: Grant) -> None:
    """Raise CommandRejectedError if the grant's subject or resource name is not valid."""
    kind, _, subject = grant.subject.partition(":")
    if kind not in ("user", "role"):
        raise CommandRejectedError(f"the subject {grant.subject[:80]!r} is neither user:NAME nor role:NAME")
    if grant.subject != user_subject(WILDCARD):
        _check_name(subject, kind)
    if not 0 < len(grant.name) <= RESOURCE_NAME_CHARS_MAX or len(grant.host) > RESOURCE_NAME_CHARS_MAX:
        raise CommandRejectedError(f"a grant needs a resource name of 1 to {RESOURCE_NAME_CHARS_MAX} characters")
    if grant.resource in PATH_TYPES and not _is_normal_path(grant.name):
        raise CommandRejectedError(f"{grant.name!r} is not an absolute path without empty or dotted parts: write it like /app/x")


def _is_normal_path(path: str) -> bool:
    first, *parts = path.split("/")
    return path == "/" or (not first and all(part not in ("", ".", "..") for part in parts))


def _check_name(name: str, kind: str) -> None:
    if not _NAME.fullmatch(name):
        raise CommandRejectedError(f"{name[:80]!r} is not a valid {kind} name: use up to 64 letters, digits and _ . @ -")


def _checked_roles(roles: tuple[str, ...]) -> tuple[str, ...]:
    if len(roles) > ROLES_PER_USER_MAX:
        raise CommandRejectedError(f"a user can have at most {ROLES_PER_USER_MAX} roles")
    for role in roles:
        _check_name(role, "role")
    return tuple(sorted(set(roles)))


def _dated(credential: Credential, index: Index, stamps: Stamps) -> Credential:
    return replace(credential, id=int(index), created_ms=stamps.wall_ms)
