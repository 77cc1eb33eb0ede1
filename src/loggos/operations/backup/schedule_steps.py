"""The name under which a monitor starts scheduled_backups/steps.py.

The name cannot change: a monitor of an earlier release keeps running between the package's upgrade and its node's restart.
"""

from loggos.host.process_role import show_role
from loggos.operations.scheduled_backups.steps import main

if __name__ == "__main__":
    show_role("backup")
    main()
