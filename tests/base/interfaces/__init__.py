"""One conformance suite for the ports, on every environment (rule 31)."""
