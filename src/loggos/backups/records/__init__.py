"""What the cluster records about its backups: their schedules, results and drills, and the problems that follow."""
