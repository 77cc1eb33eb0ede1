"""The proxy in front of overloaded services, and of healthy ones. bench/README.md has the method."""
