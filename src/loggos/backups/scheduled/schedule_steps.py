"""The name under which a monitor starts steps.py.

The name cannot change: a monitor of an earlier release keeps running between the package's upgrade and its node's restart.
"""

from loggos.backups.scheduled.steps import main
from loggos.host.process_role import show_role

if __name__ == "__main__":
    show_role("backup")
    main()
