"""The machines and the workload on which tests/docs/test_procedures_*.py follow the manual."""
