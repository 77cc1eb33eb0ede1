"""A backup store on an SFTP server.

fsspec's client trusts any host key, waits for the response to each 32 KiB, and has no timeouts, so this one uses paramiko itself.
Its options are the arguments of paramiko's `SSHClient.connect`, and:

    host_keys      the server's public keys, each as "TYPE BASE64"; by default those in the known_hosts files
    known_hosts    the path of a file to read in place of OpenSSH's
    private_key    the text of the user's key
"""

from __future__ import annotations

import getpass
import io
import logging
import posixpath
import secrets
import selectors
import socket
import stat
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

import paramiko
from paramiko.sftp import CMD_DATA, CMD_EXTENDED, CMD_READ, int64

from loggos.backups.stores.store_connection import Connection, Listing, Options
from loggos.base.errors import ConfigError

_REQUEST_BYTES: Final = 32 * 1024  # the most that every server accepts
_READS_IN_FLIGHT: Final = 256
_KNOWN_HOSTS: Final = ("~/.ssh/known_hosts", "/etc/ssh/ssh_known_hosts")
_DEFAULT_KEYS: Final = ("~/.ssh/id_ed25519", "~/.ssh/id_ecdsa", "~/.ssh/id_rsa")

logging.getLogger("paramiko").addHandler(logging.NullHandler())  # or it prints a traceback for each error that it also raises


class HostKeyError(Exception):
    """The server's key is not one of those that are known for it."""


def _host_name(options: Options) -> str:
    port = int(options.get("port", 22))
    return str(options["host"] if port == 22 else f"[{options['host']}]:{port}")


def _matches(patterns: str, name: str) -> bool:
    """Return whether the first field of a line in known_hosts applies to a host."""
    if patterns.startswith("|1|"):
        with suppress(ValueError, AssertionError):  # a malformed line
            return bool(paramiko.HostKeys.hash_host(name, patterns) == patterns)
    found = [each for each in patterns.lower().split(",") if fnmatchcase(name, each.lstrip("!").replace("[", "[[]"))]
    return bool(found) and not any(each.startswith("!") for each in found)


def host_keys(options: Options) -> list[str]:
    """Return the keys that the server may present. paramiko's own parser knows neither wildcards nor revoked keys."""
    if keys := options.get("host_keys"):
        return [" ".join(key.split()[:2]) for key in (keys.split(",") if isinstance(keys, str) else keys)]
    found: dict[str, set[str]] = {"": set(), "@revoked": set()}
    for file in [options["known_hosts"]] if "known_hosts" in options else _KNOWN_HOSTS:
        with suppress(FileNotFoundError):
            for fields in map(str.split, Path(file).expanduser().read_text("utf-8-sig", "replace").splitlines()):
                marker = fields.pop(0) if fields and fields[0].startswith(("@", "#")) else ""
                if marker in found and len(fields) >= 3 and _matches(fields[0], _host_name(options).lower()):
                    found[marker].add(" ".join(fields[1:3]))
    return sorted(found[""] - found["@revoked"])


class _HostKeyPolicy:
    """Accepts only the known keys. paramiko asks it before it sends any credentials."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._keys = host_keys(options)

    def transport(self, *arguments: Any, **options: Any) -> Any:
        """Return a transport that asks for a known type of key first, since a server has several."""
        transport = paramiko.Transport(*arguments, **options)
        known = {key.partition(" ")[0] for key in self._keys}
        security = transport.get_security_options()
        security.key_types = sorted(security.key_types, key=lambda name: ("ssh-rsa" if "rsa-" in name else name) not in known)
        return transport

    def missing_host_key(self, client: object, name: str, key: Any) -> None:
        if f"{key.get_name()} {key.get_base64()}" in self._keys:
            return
        if self._keys:
            raise HostKeyError(
                f"the host key of {name} has changed to {key.fingerprint}, so this may be another server. If the change is "
                "expected, replace the key in known_hosts, and set any backup schedule again"
            )
        options = self._options
        raise HostKeyError(
            f"the host key of {name} is unknown. If {key.fingerprint} is that server's fingerprint, add it with "
            f"`ssh-keyscan -p {options.get('port', 22)} {options['host']} >> {options.get('known_hosts', _KNOWN_HOSTS[0])}`"
        )


class _Socket(socket.socket):
    """Fails a send that makes no progress for `stall_s`, which paramiko would retry forever."""

    stall_s: float

    def send(self, data: Any, flags: int = 0, /) -> int:
        try:
            return super().send(data, flags)
        except TimeoutError:
            with selectors.DefaultSelector() as selector:
                selector.register(self, selectors.EVENT_WRITE)
                if not selector.select(self.stall_s):
                    self.abort()
            raise

    def abort(self) -> None:
        """End the connection, which wakes every thread that waits for it."""
        with suppress(OSError):
            self.shutdown(socket.SHUT_RDWR)


class _Responses:
    """Collects the responses to pipelined requests, by request number."""

    def __init__(self) -> None:
        self.received: dict[int, tuple[int, Any]] = {}

    def _async_response(self, kind: int, message: Any, number: int) -> None:
        self.received[number] = kind, message


def _private_key(text: str, passphrase: str | None) -> Any:
    for kind in (paramiko.Ed25519Key, paramiko.ECDSAKey, paramiko.RSAKey):
        with suppress(paramiko.SSHException, ValueError):
            return kind.from_private_key(io.StringIO(text), passphrase)
    raise PermissionError("the SSH key cannot be read: if it is encrypted, set FSSPEC_SFTP_PASSPHRASE")


def _is_unsupported(error: OSError) -> bool:
    return isinstance(error, PermissionError) or "support" in str(error).lower()  # paramiko keeps only the status's text


class SftpConnection(Connection):
    """One SSH connection, which opens at its first use. Writes are atomic and durable if the server can rename and fsync."""

    def __init__(self, options: Options, timeout_s: float) -> None:
        self._options = options
        self._timeout_s = timeout_s
        self._ssh = paramiko.SSHClient()
        self._sftp: Any = None
        self._socket: _Socket | None = None
        self._can_rename = self._can_sync = True
        weakref.finalize(self, self._ssh.close)

    def connect(self) -> Any:
        """Return the SFTP client. Raises HostKeyError, or PermissionError if the server rejects the credentials."""
        if self._sftp is not None:
            return self._sftp
        self.close()
        address = self._options["host"], int(self._options.get("port", 22))
        self._socket = _Socket(fileno=socket.create_connection(address, self._timeout_s).detach())
        self._socket.stall_s = self._timeout_s
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        watchdog = threading.Timer(self._timeout_s, self._socket.abort)  # not every step of the handshake has a timeout
        watchdog.daemon = True
        watchdog.start()
        try:
            self._sign_in(*address)
            self._sftp = self._ssh.open_sftp()
        finally:
            watchdog.cancel()
        self._sftp.get_channel().settimeout(self._timeout_s)
        return self._sftp

    def _sign_in(self, host: str, port: int) -> None:
        own = ("host", "port", "host_keys", "known_hosts", "private_key", "host_key_policy", "temppath")
        arguments = {name: value for name, value in self._options.items() if name not in own}
        arguments |= dict.fromkeys(("timeout", "banner_timeout", "auth_timeout"), 2 * self._timeout_s)  # after the watchdog
        if text := self._options.get("private_key"):
            arguments["pkey"] = _private_key(text, arguments.get("passphrase"))
        policy = _HostKeyPolicy(self._options)
        self._ssh.set_missing_host_key_policy(policy)
        try:
            self._ssh.connect(host, port, sock=self._socket, transport_factory=policy.transport, **arguments)
        except FileNotFoundError as error:  # which must not pass for a missing file in the store
            raise PermissionError(f"the SSH key {error.filename} does not exist") from None
        except paramiko.SSHException:
            if not self._is_active():
                raise
            raise PermissionError(
                "the server rejects the credentials: check the user, and FSSPEC_SFTP_KEY_FILENAME or FSSPEC_SFTP_PASSWORD"
            ) from None

    def _is_active(self) -> bool:
        transport = self._ssh.get_transport()
        return transport is not None and bool(transport.is_active())

    def is_transient(self, error: Exception) -> bool:
        is_lost = self._sftp is not None and (self._sftp.get_channel().closed or not self._is_active())
        return is_lost or isinstance(error, paramiko.SSHException) or super().is_transient(error)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.abort()
            self._ssh.close()
            self._socket.close()

    @contextmanager
    def _open(self, path: str, mode: str) -> Iterator[Any]:
        with self.connect().open(path, mode, bufsize=0) as file:
            try:
                yield file
            except TimeoutError:
                self.close()  # or closing the file would wait as long again
                raise

    def entries(self, directory: str) -> Listing:
        found = self.connect().listdir_attr(directory)
        return {each.filename: None if stat.S_ISDIR(each.st_mode) else each.st_size for each in found}

    def read(self, path: str) -> bytes:
        # paramiko's own prefetching takes a lost connection for the end of the file, which would look like damage.
        parts: dict[int, bytes] = {}
        with self._open(path, "rb") as file:
            size = file.stat().st_size
            wanted = [(start, min(_REQUEST_BYTES, size - start)) for start in range(0, size, _REQUEST_BYTES)]
            while batch := wanted[:_READS_IN_FLIGHT]:
                del wanted[:_READS_IN_FLIGHT]
                for (start, length), data in zip(batch, self._read_ranges(file, batch), strict=True):
                    parts[start] = data
                    if len(data) < length:
                        wanted.append((start + len(data), length - len(data)))
        return b"".join(parts[start] for start in sorted(parts))

    def _read_ranges(self, file: Any, ranges: list[tuple[int, int]]) -> Iterator[bytes]:
        responses = _Responses()
        sftp = self._sftp
        for number in [sftp._async_request(responses, CMD_READ, file.handle, int64(start), size) for start, size in ranges]:
            while number not in responses.received:
                sftp._read_response()
            kind, message = responses.received.pop(number)
            if kind != CMD_DATA:
                sftp._convert_status(message)
            data = message.get_string() if kind == CMD_DATA else b""
            if not data:
                raise EOFError("the server sent no data")
            yield data

    def write(self, path: str, data: bytes) -> None:
        directory, name = posixpath.split(path)
        if not data:  # a lock: it cannot be torn, and need not outlive the server
            self.connect().open(path, "wb").close()
            return
        if self._can_rename:
            temporary = f"{directory}/.{name}.{secrets.token_hex(4)}"
            self._upload(temporary, data)
            self._can_rename = self._rename(temporary, path)
        if not self._can_rename:
            self._upload(path, data)
        self.sync(directory)

    def _rename(self, temporary: str, path: str) -> bool:
        """Return whether the server allows it. One that forbids deletions often forbids renaming too."""
        try:
            self._sftp.posix_rename(temporary, path)
        except OSError as error:
            if not _is_unsupported(error):
                raise
            with suppress(PermissionError):
                self.remove(temporary)
            return False
        return True

    def _upload(self, path: str, data: bytes) -> None:
        try:
            with self._open(path, "wb") as file:
                for start in range(0, len(data), _REQUEST_BYTES):
                    # A write that is not pipelined checks the responses to all earlier ones. `close` would drop their errors.
                    file.set_pipelined(start + _REQUEST_BYTES < len(data))
                    file.write(data[start : start + _REQUEST_BYTES])
                self._fsync(file)
        except OSError as error:
            if str(error) == "Failure":  # version 3 of the protocol has no better status
                raise OSError("the server reports a failure: check its free space and the user's quota") from None
            raise

    def _fsync(self, file: Any) -> None:
        try:
            if self._can_sync:
                self._sftp._request(CMD_EXTENDED, "fsync@openssh.com", file.handle)
        except OSError as error:
            if not _is_unsupported(error):
                raise
            self._can_sync = False

    def sync(self, directory: str) -> None:
        self.connect()
        try:
            if self._can_sync:
                with self._open(directory, "rb") as file:
                    self._fsync(file)
        except OSError as error:
            if self.is_transient(error):  # otherwise this server cannot open a directory as a file, as OpenSSH can
                raise

    def make_directory(self, directory: str) -> None:
        parent = posixpath.dirname(directory)
        if self._exists(directory) or directory == parent:
            return
        self.make_directory(parent)
        try:
            self._sftp.mkdir(directory)
        except OSError as error:
            if self.is_transient(error) or not self._exists(directory):  # another connection may have created it
                raise
        self.sync(parent)

    def _exists(self, path: str) -> bool:
        with suppress(FileNotFoundError):
            self.connect().stat(path)
            return True
        return False

    def remove(self, path: str) -> None:
        self.connect().remove(path)


def gather(given: Options, timeout_s: float) -> dict[str, Any]:
    """Return `given` with the host keys and the private key by value. It signs in, to pass on only the key that is needed."""
    options = {"username": getpass.getuser(), **given, "host_keys": host_keys(given)}
    options |= {"allow_agent": False, "look_for_keys": False}
    named = options.pop("key_filename", None)
    files = [Path(file).expanduser() for file in ([named] if isinstance(named, str) else named or _DEFAULT_KEYS)]
    candidates = [options] if options.get("password") or options.get("private_key") else []
    candidates += [options | {"private_key": file.read_text()} for file in files if named or file.exists()]
    for candidate in candidates:
        with suppress(PermissionError), closing(SftpConnection(candidate, timeout_s)) as connection:
            connection.connect()
            return {name: value for name, value in candidate.items() if name != "known_hosts"}
    raise ConfigError(
        f"{_host_name(given)} accepts no password or key file of {options['username']}, and a node cannot use your SSH agent: "
        "set FSSPEC_SFTP_PASSWORD, or FSSPEC_SFTP_KEY_FILENAME and, for an encrypted key, FSSPEC_SFTP_PASSPHRASE"
    )
