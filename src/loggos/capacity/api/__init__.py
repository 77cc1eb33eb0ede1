"""The calls with which an agent serves the inputs of a capacity plan, and checks whether a release fits."""
