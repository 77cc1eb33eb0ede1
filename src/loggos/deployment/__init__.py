"""What deploying an application needs besides the fleet, because it uses other services or a project's files.

    workloads/   connects workloads to buckets, jobs, history and log search, and destroys applications
    artifacts/   stores uploaded code, images and builds, and promotes them between environments
    logs/        copies applications' logs into topics
    init/        writes a first fleet file for a project
"""
