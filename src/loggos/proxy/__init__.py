"""A reverse proxy for HTTP and TCP that routes by host, path or port, and balances with any policy. `loggos proxy` runs it.

An *asset* is a static file such as a script. An *objective* is a service's target for errors and latency. A *head* is the first
line of an HTTP message with its header fields. An *exchange* is one request with its response. It passes four stages: route,
admit, send and respond.

    server.py       `Proxy`: the listener, the connection limit, the one timer, and the graceful stop
    downstream.py   a client's connection, which takes one request at a time
    http2/          a client's connection of HTTP/2, and its streams
    tls.py          a client's TLS, and the choice between HTTP/1.1 and HTTP/2
    client.py       what HTTP/1.1 and HTTP/2 have in common
    reception.py    the stage *route*: answers a request, or gives it a service and an exchange
    exchange.py     one request through the stages, with its body and its metrics
    admit.py        the stage *admit*: holds a request until a replica can work on it
    admission/      the concurrency limits and the queue for that stage, without I/O; pings.py measures a replica for them
    sending.py      the stage *send*: the choice of a replica, attempts and retries
    responding.py   the stage *respond*: a response's way to the client
    backlog.py      what a slow client has yet to take of a response, in memory and on disk
    repeats.py      keeps a request that may have crashed a replica away from the last healthy replica
    uploads.py      an exchange whose body is buffered first
    probes.py       an exchange for the agent's probe, which is not counted
    spool.py        the disk space for buffered uploads, and for copies of assets
    compression.py  which responses are compressed; encoders.py has gzip and zstd, and entity_tags.py their ETags
    tcp.py          the listeners and relays of TCP routes
    upstream.py     a replica and its connections, and its ejection when it cannot be reached
    routing.py      which service gets a request, and each service's balancer
    vacancy.py      holds the requests of a service whose last replicas are on machines that are gone
    sticky.py       keeps a visitor on one replica
    rate_limit.py   limits each client's requests to a service
    password.py     admits only the visitors who know a service's password
    redirects.py    redirects other hosts to that of a route
    rollout.py      keeps visitors and assets with their revision while several serve
    asset_copies.py keeps the hashed assets of revisions whose replicas have gone
    references.py   finds the assets that a page, script or style sheet names, without I/O
    shift.py        sends more requests to one replica while its capacity is measured
    meter.py        counts a service's requests, and those that miss its objective
    paths.py        matches a path with the routes of its host, without I/O
    forwarding.py   reads the fields of trusted balancers, without I/O
    request_marks.py  a request's id and time of arrival, as fields for its replica
    access_log.py   one line for each request
    owners.py       whose request the proxy has answered itself, for that line
    heads.py        parses and rebuilds the heads of requests and responses, without I/O
    bodies.py       finds the end of a body, without I/O
    memory.py       the bound on what all clients hold together
    settings.py     timeouts and limits

No byte of a head or of chunk framing is forwarded as it was received. So a replica cannot disagree with the proxy about where a
request ends (RFC 9112, section 11.2). The hot path uses only protocol callbacks: no task, future or timer for each request.

The modules above must not depend on the cluster, or on the packages of the `balance` extra. Three folders hold what the cluster
does for its proxies. They run in the node's processes, and never in the proxy's:

    certificates/   stores the TLS certificates, and delivers them to the proxies
    acme/           orders and renews them
    dns/            points DNS records at the machines whose proxies serve
"""
