"""Builds the agent from its components, and joins the fleet to the client, the balancer, the planner and jobs."""
