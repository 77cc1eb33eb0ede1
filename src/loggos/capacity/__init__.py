"""How much a cluster can take, and how much it needs. planner/ has the mathematics, which needs no cluster.

    planning/      makes a capacity plan from the cluster's history
    api/           serves the inputs of a plan, and checks whether a release fits
    autoscaling/   decides how many replicas a service needs
    measure/       finds the load that one replica can take
    impact/        the what-if engine: what a lost node, more load or a release would do
"""
