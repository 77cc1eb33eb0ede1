"""The leader's decisions about the fleet: which tasks to create and to end. It is pure; `plan.FleetPlanner` is the entry."""
