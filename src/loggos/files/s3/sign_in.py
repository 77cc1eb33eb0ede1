"""Identifies the sender of an S3 request, fences its writes, and checks its rights.

The signature and the key are checked on every request; the user's rights are cached for the connection. Until security is
enforced, an access key that does not have the form of an issued one is a user's name, and its signature is not checked.
The proxy connects from a trusted address on behalf of anyone, so what it forwards needs a secret unless it is public.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Final
from urllib.parse import unquote_to_bytes

from msgspec.structs import replace

from loggos.base.errors import ConfigError, NotReadyError
from loggos.files.claimed_users import ClaimedUsers
from loggos.files.commands import GRANT_HOLDERS, Caller
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpConnection, HttpRequest
from loggos.files.namespace.object_metadata import xattr
from loggos.files.objects.keys import is_bucket_name
from loggos.files.path_grants import MissingRight, PathGrants
from loggos.files.s3 import signatures
from loggos.files.s3.errors import S3Error
from loggos.files.s3.signatures import ChunkSignatures, Signature, access_denied
from loggos.files.service import FileService
from loggos.files.sessions import Session, Sessions
from loggos.protocols.s3_fencing import LOCK_HEADER, LOCK_TOKEN_HEADER, SESSION_TOKEN_PREFIX
from loggos.security.access import SignInError, client_of
from loggos.security.access_keys import BUCKET_SEED, KEY_ID, TASK_SEPARATOR, AccessKey, derived_secret
from loggos.security.grants import NO_RIGHTS, Operation, Principal
from loggos.security.task_logins import WORKLOAD_SUFFIX

S3: Final = "s3"  # the protocol's name in the audit log
_TOKEN: Final = re.compile(r"[1-9][0-9]{0,17}")
_CLAIMED_TASK: Final = re.compile(rf"([A-Za-z0-9._-]{{1,254}}){TASK_SEPARATOR}({_TOKEN.pattern})")
ANYONE: Final = Caller(":anyone")  # No user has this name, so a file's permissions for others apply.
_NO_SIGNATURE: Final = Signature("", "", (), {}, is_presigned=False)
_CREATE_KEY: Final = "create one with `loggos access-key create`"


class Requester:
    """The sender of one S3 request. `chunks` checks the signatures within its body, and is None if there is no secret."""

    __slots__ = (
        "_authenticator", "_connection", "_has_caught_up", "_session", "_signature",
        "by", "chunks", "is_proxied_task", "is_verified", "payload_hash",
    )  # fmt: skip

    def __init__(
        self, authenticator: S3Authenticator, connection: HttpConnection, signature: Signature, session: Session, by: Caller
    ) -> None:
        self._authenticator = authenticator
        self._connection = connection
        self._signature = signature
        self._session = session
        self._has_caught_up = False
        self.by = by
        self.is_verified = False  # a secret has signed the request, as opposed to a name that was only claimed
        self.is_proxied_task = False  # a task's key has signed the request, which came through a proxy
        self.payload_hash = signature.fields.get(signatures.PAYLOAD_HASH, signatures.UNSIGNED_PAYLOAD)
        self.chunks: ChunkSignatures | None = None

    @property
    def grants(self) -> PathGrants | None:
        """The grants that restrict the user, or None if none do."""
        return self._session.grants

    async def require(self, action: str, path: str, *operations: Operation) -> None:
        """Raise S3Error unless the user has these rights on the path. `action` names the request in the audit log."""
        await self._check(action, lambda grants: (right for each in operations for right in grants.missing(each, path)))

    async def require_tree(self, action: str, path: str, *operations: Operation) -> None:
        """Raise S3Error unless the user has these rights on the path and on everything that could be below it."""

        def missing(grants: PathGrants) -> Iterator[MissingRight]:
            for each in operations:
                if not grants.allows_tree(each, path):
                    yield MissingRight(f"the right {each.name} on {path} and everything below it", path, each.name)

        await self._check(action, missing)

    async def require_visible(self, action: str, path: str) -> None:
        """Raise S3Error unless the user has some right on the path or below it."""
        await self._check(action, lambda grants: grants.missing_to_see(path))

    async def require_lock(self, lock: str) -> None:
        """Raise S3Error unless the user may tie writes to the lock at this path."""
        await self._check("", lambda grants: iter(()), lock)

    def record_denial(self, action: str, path: str) -> None:
        """Write to the audit log that the permissions of a file or directory have denied the request."""
        if self._session.caller is not None:
            self._authenticator.access.record_denial(self._session.principal, action.lower(), path, self._session.client)

    async def _check(self, action: str, rule: Callable[[PathGrants], Iterator[MissingRight]], lock: str = "") -> None:
        if self.grants is None or (not any(rule(self.grants)) and self._session.may_fence(lock)):
            return
        authenticator = self._authenticator
        if not self._has_caught_up:
            self._has_caught_up = True
            # The grant may just have been made on another node. Earlier checks of this request are not repeated, so the
            # connection is closed as usual if a right is lost meanwhile.
            await authenticator.access.catch_up()
            self._session = await authenticator.sign_in(self._connection, self._signature)
            self.by = replace(self._session.caller or self.by, token=self.by.token)
        missing = next(rule(self.grants), None) if self.grants is not None else None
        if reason := authenticator.sessions.denial(self._session, action, missing, lock):
            raise access_denied(reason)


class S3Authenticator:
    """Authenticates the S3 requests of one node. It raises S3Error, and FilesError for a lost lock or a missing quorum."""

    def __init__(self, files: FileService) -> None:
        self._files = files
        self._clock = files.env.clock
        self.access = files.context.access
        self.sessions = Sessions(self.access)
        self._keys = self.access.users.access_keys.table
        self._claimed = ClaimedUsers(files.context.section, files.superuser.user)
        self._claimed_caller = lru_cache(1024)(self._check_claim)
        self._secret = lru_cache(1024)(self._unseal)

    async def authenticate(self, request: HttpRequest, bucket: str = "", host_bucket: str = "") -> Requester:
        """Return the sender of a request for `bucket` whose headers or URL are signed. The host name may name that bucket."""
        now_s = self._clock.wall_ms() / 1000
        signature = signatures.parse_request(request.method, request.target, request.headers, now_s, host_bucket)
        return await self._admit(request, signature, bucket)

    async def authenticate_form(self, request: HttpRequest, fields: Mapping[str, str], bucket: str = "") -> Requester:
        """Return the signer of a form's policy. The caller must check the fields, by lower-case name, against that policy."""
        return await self._admit(request, signatures.parse_form(fields), bucket)

    def anyone(self, request: HttpRequest) -> Requester:
        """Return the sender of a public read. No grant restricts it, so the caller must apply the bucket's public rules."""
        session = Session(client_of(S3, request.connection.transport), NO_RIGHTS, None, None, b"", 0)
        return Requester(self, request.connection, _NO_SIGNATURE, session, ANYONE)

    def end(self, connection: HttpConnection) -> None:
        """Forget a connection that has closed."""
        self.sessions.end(connection)

    async def _admit(self, request: HttpRequest, signature: Signature, bucket: str) -> Requester:
        connection = request.connection
        session = await self.sign_in(connection, signature)
        is_forwarded = "x-forwarded-for" in request.headers
        session.proxied_request = connection.served if is_forwarded else None
        secret = ""
        if session.caller is not None:
            secret = self._secret(self._keys[signature.key_id])
        elif is_forwarded:
            secret = await self._verify_forwarded(bucket, signature)
        by = session.caller or self._claimed_caller(signature.key_id, signature.is_presigned, connection.peer, bool(secret))
        requester = Requester(self, connection, signature, session, by)
        requester.is_verified = bool(secret)
        requester.is_proxied_task = is_forwarded and (session.caller is None or bool(self._keys[signature.key_id].task))
        if secret and signature.timestamp:
            requester.chunks = ChunkSignatures(signature, secret)
        lock, token = _named_lock(signature.fields, requester.is_verified)
        if request.method not in ("GET", "HEAD"):
            if by.token:
                await self._files.check_task(-by.token)
            if lock:
                await requester.require_lock(lock)
                await self._files.bind_lock(lock.encode(), token)
                requester.by = replace(requester.by, token=token)
        return requester

    async def sign_in(self, connection: HttpConnection, signature: Signature) -> Session:
        """Verify a signature, and return the connection's session with the signer's current rights."""
        access = self.access
        is_claim = not access.is_enforced and not KEY_ID.fullmatch(signature.key_id)
        credentials = b"" if is_claim else f"{signature.key_id!a} {signature.is_presigned}".encode()
        session = self.sessions.find(connection, credentials)
        if session is not None and session.valid_until_ms and (is_claim or self._rejection(signature) is None):
            return session
        client = client_of(S3, connection.transport)
        if is_claim:
            return self.sessions.begin(connection, client, access.anonymous, credentials)
        if not access.is_enabled:
            raise _invalid_key("This node is not secured, and knows no access keys: use a user's name as the access key")

        def verify() -> Principal | None:
            if self._rejection(signature) is not None:
                return None
            key = self._keys[signature.key_id]
            is_fenced = key.task and not signature.is_presigned
            return access.current_rights(key.user, -key.task if is_fenced else key.credential, client.host)

        principal = verify() if session is not None else None  # This connection's sign-in was already logged.
        user = self._keys[signature.key_id].user if signature.key_id in self._keys else ""
        try:
            principal = principal or await access.sign_in_with(verify, user, client, may_be_password=False)
        except SignInError:
            raise self._rejection(signature) or _invalid_key(f"The access key is not valid: {_CREATE_KEY}") from None
        except NotReadyError as error:
            raise FilesError(ErrorKind.RETRY, f"Cannot sign in: {error}") from None
        return self.sessions.begin(connection, client, principal, credentials)

    def _rejection(self, signature: Signature) -> S3Error | None:
        """Return why a signature is not accepted, or None if it is."""
        key = self._keys.get(signature.key_id)
        if key is None:
            return _invalid_key(f"The access key does not exist, has expired or was revoked: {_CREATE_KEY}")
        try:
            secret = self._secret(key)
        except ConfigError:
            return _invalid_key(f"This node cannot decrypt the access key, as after a restore without the secrets: {_CREATE_KEY}")
        if not signature.matches(secret):
            advice = "check the secret key, and that no proxy changes the host, the path or a signed header"
            return S3Error(403, "SignatureDoesNotMatch", f"The signature is wrong: {advice}")
        if key.ended_ms and (not signature.is_presigned or key.has_expired(self._clock.wall_ms())):
            return _invalid_key(f"The access key belongs to task {key.task}, which has ended or was given up as lost")
        return None

    def _unseal(self, key: AccessKey) -> str:
        assert self.access.secrets is not None
        return key.secret(self.access.secrets.sealing_keys())

    async def _verify_forwarded(self, bucket: str, signature: Signature) -> str:
        """Return the secret with which a task of an unsecured cluster has signed a request for its own bucket."""
        if _CLAIMED_TASK.fullmatch(signature.key_id) and is_bucket_name(bucket):
            await self._files.read_barrier()
            node = self._files.machine.tree.resolve([bucket]).node
            seed = b"" if node is None else xattr(node, BUCKET_SEED)
            if seed:
                secret = derived_secret(seed, signature.key_id)
                if signature.matches(secret):
                    return secret
        advice = "sign it in a workload that names this bucket, or secure the cluster and use an access key"
        raise access_denied(f"The request came through a proxy, and has no valid signature of a task: {advice}")

    def _check_claim(self, name: str, is_presigned: bool, peer: str, is_verified: bool) -> Caller:
        if not is_verified and not self._claimed.is_trusted(peer):
            advice = "secure the cluster, or add the client's network to `trusted` under [files]"
            raise access_denied(f"Without security, S3 serves only loopback, and this request is from {peer}: {advice}")
        if task := _CLAIMED_TASK.fullmatch(name):
            return Caller(task[1] + WORKLOAD_SUFFIX, (GRANT_HOLDERS,), token=0 if is_presigned else -int(task[2]), address=peer)
        if not self._claimed.is_valid(name):
            name = "_" + re.sub(r"[^A-Za-z0-9._-]", "_", name[:128])
        # Without security everybody has every grant, so the made-up keys of a test suite create and share buckets.
        caller = self._claimed.caller(name, peer)
        return replace(caller, groups=(*caller.groups, GRANT_HOLDERS))


def _invalid_key(reason: str) -> S3Error:
    return S3Error(403, "InvalidAccessKeyId", reason)


def _named_lock(fields: Mapping[str, str], is_verified: bool) -> tuple[str, int]:
    """Return the path and the fencing token of the lock that a request names, or "" and 0."""
    lock = fields.get(LOCK_HEADER)
    token = fields.get(LOCK_TOKEN_HEADER)
    has_headers = lock is not None or token is not None
    session_token = fields.get(signatures.SESSION_TOKEN, "")
    if session_token.startswith(SESSION_TOKEN_PREFIX):
        if has_headers:
            raise S3Error(400, "InvalidArgument", "Both the session token and a header name a lock: use one of them")
        token, _, lock = session_token.removeprefix(SESSION_TOKEN_PREFIX).partition(":")
    elif session_token and is_verified:  # A made-up key may come with a made-up token.
        raise S3Error(400, "InvalidToken", "The session token does not name a lock of Loggos: unset AWS_SESSION_TOKEN")
    elif not has_headers:
        return "", 0
    if not (lock and lock.isascii() and token and _TOKEN.fullmatch(token)):
        raise S3Error(400, "InvalidArgument", "A lock needs both its percent-encoded path and its fencing token, a number")
    return unquote_to_bytes(lock).decode(errors="replace"), int(token)
