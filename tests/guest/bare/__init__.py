"""Debian 13 machines with only systemd and sshd, as containers or as guests, and a laptop that reaches them with `ssh`."""
