"""A console for a test cluster."""

import socket
import threading
from contextlib import contextmanager

import uvicorn

from loggos.security.profile import load_profile
from loggos.ui.application import Console
from loggos.ui.sessions import Sessions


@contextmanager
def running_console(cluster):
    """Yield the URL of a console for a `loggos.testing.Cluster`."""
    hosts = ",".join(node["zookeeper"] for node in cluster.nodes)
    consoles = tuple(node["console"].partition("//")[2] for node in cluster.nodes)
    sessions = Sessions(hosts, consoles, load_profile(cluster.profile).ca if cluster.profile else "")
    server = uvicorn.Server(uvicorn.Config(Console(sessions).application(), log_config=None, lifespan="off", ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            thread.join()
            sessions.close()
