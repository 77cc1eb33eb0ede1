"""The handlers of the fleet's commands, by subject. `FleetStateMachine` inherits them all."""
