"""Tests of the export to Kubernetes."""
