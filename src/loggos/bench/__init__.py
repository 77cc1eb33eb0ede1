"""The benchmarks of `loggos bench`, which compare Loggos with a reference system (the peer) on one machine.

Both systems are measured in turn in one run, with the same load generator, settings and file system.

- `coordination`, `failover`, `recovery`, `streams`, `files` and `jobs` are the benchmarks. Each has a `run` that returns a
  `BenchReport`.
- `headline` measures their main workloads against all peers and the released commits in one run.
- `loadgen`, `etcd_load`, `failover_writers` and `population_worker` generate load, with `worker`, `wire` and `histogram`.
- `clusters`, `peers`, `node_processes`, `etcd` and `hadoop` start the systems under test. `network_faults` delays or partitions
  their traffic.
- `report` formats the results, and `host_probe` describes the machine.

These benchmarks must not depend on the internals of Loggos. They start it by its command line, and use only public protocols.

`against_releases` is a script for developers, which may use internals. It is in the package because `headline` unpacks the
releases with it. All other such scripts belong in `bench/` in the checkout.
"""
