"""Leaves the application's host in its database."""

import os
import subprocess

sql = f"create table if not exists releases (host text); insert into releases values ('{os.environ['ALLOWED_HOSTS']}')"
subprocess.run(["psql", os.environ["DATABASE_URL"], "-c", sql], check=True)
