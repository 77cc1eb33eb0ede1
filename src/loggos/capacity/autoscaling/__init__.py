"""Scales services by their load. autoscaler.py is the loop in the scheduling agent, and the other modules are pure."""
