"""The replicated metadata of topics: their settings, replica assignments, leaders and ISRs."""
