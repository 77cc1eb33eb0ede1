"""The databases that Loggos operates on its fleet. The traits that the fleet itself reads are in fleet/managed/.

    api/        what the agents do for `loggos db`: archives, restores, switchovers, upgrades and rotations
    redis/      Redis or Valkey, with fail-over by Sentinel
    postgres/   PostgreSQL under Patroni

Stored specifications start their programs by the names `loggos.fleet.postgres.*` and `loggos.fleet.redis.*`, which nodes of
every release can run. base/moved_modules.py leads those names here.
"""
