"""Whatever is asked of a real node is done, or refused by a RemoteException."""

import pytest

from loggos.testing import start_cluster
from tests.files.webhdfs.http_client import METHODS, SUPERUSER, send_request

pytestmark = pytest.mark.process
GOOD = {
    "CREATE": {"blocksize": 1 << 20, "replication": 1, "permission": 644, "overwrite": "true", "createflag": "CREATE"},
    "MKDIRS": {"unmaskedpermission": 777, "lock": "/lock", "locktoken": 1, "doas": "", "user.name": SUPERUSER},
    "OPEN GETFILEBLOCKLOCATIONS GET_BLOCK_LOCATIONS": {"offset": 0, "length": 1},
    "RENAME": {"destination": "/moved", "renameoptions": "OVERWRITE"},
    "DELETE": {"recursive": "true"},
    "TRUNCATE": {"newlength": 1},
    "CONCAT": {"sources": "/s/g"},
    "SETOWNER": {"owner": "ann", "group": "staff"},
    "SETTIMES": {"modificationtime": 1, "accesstime": 1},
    "SETQUOTA": {"namespacequota": -1, "storagespacequota": -1},
    "SETACL MODIFYACLENTRIES REMOVEACLENTRIES": {"aclspec": "user:ann:rwx"},
    "SETXATTR GETXATTRS REMOVEXATTR": {"xattr.name": "user.a", "xattr.value": "b", "encoding": "text"},
    "CREATESNAPSHOT RENAMESNAPSHOT DELETESNAPSHOT GETSNAPSHOTDIFF": {"oldsnapshotname": "one", "snapshotname": "two"},
    "LISTSTATUS_BATCH": {"startafter": "a"},
    "CHECKACCESS": {"fsaction": "r--"},
    "SETNODE BALANCE": {"node": 1, "mode": "service", "threshold": 1},
}
VALUES = ("", "null", -1, 0, 2**62, 2**63, "\0", b"\xff", "/", ".", ",", "0sé", "mask::", "x" * 20_000)
PATHS = (
    "/", "/s/f/x", "/none/x", "/s/.snapshot", "/s/.snapshot/one", "/s/.snapshot/one/f", "/s/f/.snapshot", "/%00", "/%FF",
    "/.reserved/.inodes/0", "/a" * 101, "/" + "n" * 256, "/s",
)  # fmt: skip


@pytest.fixture
def server():
    with start_cluster(1, files=True) as cluster:
        yield cluster.webhdfs[0]


def test_odd_paths_and_parameters_are_answered(server):
    for op in METHODS:
        good = next((given for ops, given in GOOD.items() if op in ops.split()), {})
        for step, path in (("CREATE", "/s/f"), ("ALLOWSNAPSHOT", "/s"), ("CREATESNAPSHOT", "/s")):
            send_request(server, step, path, snapshotname="one")
        usual = "/s" if "SNAPSHOT" in op or op in ("SETQUOTA", "LISTSTATUS_BATCH") else "/s/f"
        odd = [(usual, good | {name: value}) for name in good for value in VALUES]
        for path, given in (*odd, (usual, {}), *[(path, {} if op == "MKDIRS" else good) for path in PATHS]):
            status, said = send_request(server, op, path, **given)
            assert status in (200, 201, 400, 403, 404) and said != "RetriableException", (op, path, given)


def test_a_sticky_folder_protects_its_files_from_a_delete_above(server):
    send_request(server, "MKDIRS", "/open/tmp", permission=1777)
    assert send_request(server, "CREATE", "/open/tmp/hers", "ann")[0] == 201
    assert send_request(server, "DELETE", "/open/tmp", "bob", recursive="true") == (403, "AccessControlException")
    assert send_request(server, "RENAME", "/open/tmp", "bob", destination="/open/t", renameoptions="TO_TRASH")[0] == 403
    assert send_request(server, "DELETE", "/open/tmp", "ann", recursive="true") == (200, {"boolean": True})
