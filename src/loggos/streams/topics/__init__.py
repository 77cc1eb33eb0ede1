"""Topic metadata in the state machine: topics, their settings, replica assignments, leaders and ISRs."""
