"""OpenSSH's sshd for tests, with keys and a client configuration of its own."""

import os
import subprocess

import pytest

SSHD = "/usr/sbin/sshd"
needs_sshd = pytest.mark.skipif(not os.path.exists(SSHD), reason="OpenSSH's sshd is not installed")


def sshd_command(config):
    """Return the command that runs sshd in the foreground with this configuration file."""
    command = [SSHD, "-D", "-e", "-f", str(config)]
    if os.geteuid() == 0 and not os.path.isdir("/run/sshd"):  # its service would create that empty directory
        script = 'mount -t tmpfs none /run && mkdir -m 755 /run/sshd && exec "$@"'
        command = ["unshare", "-m", "sh", "-c", script, "-", *command]
    unpenalized = [*command, "-o", "PerSourcePenalties=no"]  # from 9.8 on, sshd blocks a client after failed connections
    return unpenalized if subprocess.run([*unpenalized, "-t"], capture_output=True, check=False).returncode == 0 else command


class Keys:
    """A host key, a user's key that servers accept, and the key `stranger` that they do not."""

    def __init__(self, folder):
        self.folder = folder
        folder.mkdir(exist_ok=True)
        for name in ("host", "user", "stranger"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
        (folder / "known_hosts").write_text(f"known {(folder / 'host.pub').read_text()}")

    def server_config(self, *lines):
        """Return the text of an sshd_config, in which `lines` take precedence."""
        own = (f"HostKey {self.folder}/host", f"AuthorizedKeysFile {self.folder}/user.pub", "PidFile none", "StrictModes no")
        return "\n".join((*lines, *own, "AuthenticationMethods publickey", ""))

    def client_config(self, *lines):
        """Return the text of an ssh_config, in which `lines` take precedence. It uses no key of the user who runs the tests."""
        own = ("HostKeyAlias known", f"UserKnownHostsFile {self.folder}/known_hosts", "IdentityAgent none", "IdentitiesOnly yes")
        has_key = any(line.startswith("IdentityFile") for line in lines)
        return "\n".join((*lines, "Host *", *own, "" if has_key else f"IdentityFile {self.folder}/user", ""))
