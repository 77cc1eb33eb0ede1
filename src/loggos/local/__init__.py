"""A machine's installation: the systemd units of its node, their users, and the owners of their files."""
