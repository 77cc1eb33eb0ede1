"""The guided tour. Each chapter of `loggos tour` runs a real workload, most of them under faults, and checks its claims against
the evidence.

    main, screen, report      the command, the terminal output and the HTML report
    lock_*                    chapter 1: a lock that survives the failure of leaders and holders
    planning*, balancing_*    chapter 2: capacity planning and load balancing
    stream_*, copier          chapter 3: text through a topic, and an exactly-once copy
    job_*                     chapter 4: files and jobs
    fleet_*, shop             chapter 5: a shop on the fleet
    scarcity_*                chapter 6: an overload and a full disk
    processes                 commands and lock workers; `loggos.bench.node_processes` runs the nodes

The tour treats nodes as black boxes. It starts them from the command line, and uses only their public protocols and console
pages.
"""
