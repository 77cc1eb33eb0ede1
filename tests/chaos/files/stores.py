"""Real nodes that store files."""

import http.client
import json

from loggos.node.ports import WEBHDFS
from tests.interop.cluster import HOST, ProcessCluster


class Stores(ProcessCluster):
    def configuration(self, node, coordination):
        section = f'[files]\nport = {node.ports.zookeeper + WEBHDFS}\nsuperuser = "admin"\nscrub_bytes_per_s = 1000000000\n'
        return super().configuration(node, coordination) + section

    def request(self, node, method, path, op, body=None):
        """Status and body; 0 where no answer came."""
        connection = http.client.HTTPConnection(HOST, self[node].ports.zookeeper + WEBHDFS, timeout=120)
        try:
            connection.request(method, f"/webhdfs/v1{path}?op={op}&user.name=admin&data=true&blocksize=2097152", body)
            reply = connection.getresponse()
            return reply.status, reply.read()
        except (OSError, http.client.HTTPException):
            return 0, b""
        finally:
            connection.close()

    def is_recovered(self):
        (status, nodes), (other, fsck) = self.request(1, "GET", "/", "GETNODES"), self.request(1, "GET", "/", "FSCK")
        if (status, other) != (200, 200):
            return False
        report, live = json.loads(fsck)["Fsck"], sum(each["capacity"] > 0 for each in json.loads(nodes)["Nodes"])
        return live == len(self.nodes) and report["healthy"] and not report["underReplicated"] + report["damagedReplicas"]
