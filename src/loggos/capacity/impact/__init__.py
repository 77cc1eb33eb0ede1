"""The what-if engine, which predicts what a scenario would do to a cluster. It does no I/O, and changes nothing.

A *scenario* loses or adds nodes, multiplies the load, or deploys an application (a *release*). The prediction is called its
*impact*. Where the outcome is uncertain, the engine assumes the worse case.

    inputs.py        the cluster's state, and the scenario
    results.py       the impact
    engine.py        `what_if`, which joins the parts below, and the number of machines that a load needs
    cluster.py       the effects on the quorum, the partitions of topics and the blocks of files
    services.py      the effects on services, databases and volumes
    visitors.py      the effects on visitors whom DNS sends to a lost node
    limits.py        the expected use of CPU, memory and replicas, compared with their capacity
    connections.py   the replicas' connections, compared with what their databases allow
    evidence.py      whether a service is known to take the load
    release.py       whether a release fits, for a dry run
    wording.py       an impact in sentences
"""
