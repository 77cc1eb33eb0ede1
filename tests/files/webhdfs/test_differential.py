"""The same random operations of several users on Apache Hadoop and on Loggos."""

import random

import pytest

from tests.client.files.servers import file_server, hdfs
from tests.files.webhdfs.http_client import SUPERUSER, send_request

__all__ = ["file_server", "hdfs"]

ENTRIES = [scope + whom for scope in ("", "default:") for whom in ("user:ann:", "user:bob:", "group::", "mask::", "other::")]


def drawn(rng, top):
    path, other = (top + "".join(rng.choices(("/a", "/b"), k=rng.choice((1, 1, 2, 2, 3)))) for _ in range(2))
    mode = {"permission": rng.choice((777, 777, 1777, 755, 750, 666))}
    acl = ",".join(whom + rng.choice(("rwx", "r-x", "---")) for whom in rng.sample(ENTRIES, 2))
    acl = acl.replace("default:mask", "default:user:eve:r--,default:mask")  # Hadoop drops a default mask that stands alone
    op, given = rng.choice([
        *[("MKDIRS", mode), ("CREATE", mode | {"overwrite": rng.choice(("true", "false")), "replication": 1})] * 2,
        ("SETPERMISSION", mode), ("SETOWNER", {"owner": "ann"}), ("DELETE", {"recursive": rng.choice(("true", "false"))}),
        ("RENAME", {"destination": other}), ("RENAME", {"destination": other, "renameoptions": "OVERWRITE"}),
        ("MODIFYACLENTRIES", {"aclspec": acl}), ("REMOVEACLENTRIES", {"aclspec": rng.choice(ENTRIES)}), ("REMOVEACL", {}),
        ("SETXATTR", {"xattr.name": "user.a", "xattr.value": "b", "flag": "CREATE"}), ("CONCAT", {"sources": other}),
        ("SETQUOTA", {"namespacequota": 3}), ("CHECKACCESS", {"fsaction": "rw-"}),
    ])  # fmt: skip
    return op, path, rng.choice((SUPERUSER, "ann", "bob")), given


def state(server, path):
    found = {}
    for each in send_request(server, "LISTSTATUS", path)[1]["FileStatuses"]["FileStatus"]:
        child = f"{path}/{each['pathSuffix']}"
        acl = send_request(server, "GETACLSTATUS", child)[1]["AclStatus"]["entries"]
        found[child] = each["owner"], each["permission"], each["length"], acl, send_request(server, "LISTXATTRS", child)
        found |= state(server, child) if each["type"] == "DIRECTORY" else {}
    return found


def changed(server, top):
    report = send_request(server, "GETSNAPSHOTDIFF", top, oldsnapshotname="half", snapshotname="")[1]["SnapshotDiffReport"]
    return {(each["type"], each["sourcePath"], each.get("targetPath")) for each in report["diffList"]}


def steps(servers, seed):
    """Each operation with both answers, and both states after it."""
    rng, top = random.Random(seed), f"/{seed}"
    for server in servers:
        send_request(server, "MKDIRS", top, permission=777)
        send_request(server, "ALLOWSNAPSHOT", top)
    for number in range(40):
        for server in servers if number == 20 else ():
            send_request(server, "CREATESNAPSHOT", top, snapshotname="half")
        op, path, user, given = step = drawn(rng, top)
        yield (
            step,
            [send_request(server, op, path, user, **given) for server in servers],
            [state(server, top) for server in servers],
        )


def outcome(answer):
    """Hadoop says "denied" below a file, and before it looks whether a change is possible at all; Loggos names the obstacle."""
    alike = "AccessControl", "FileNotFound", "ParentNotDirectory", "PathIsNotEmpty", "FileAlreadyExists", "IO", "HadoopIllegal"
    return "not done" if answer[1] == {"boolean": False} or str(answer[1]).startswith(alike) else answer


@pytest.fixture
def servers(hdfs, file_server):
    return hdfs.webhdfs[0], file_server.webhdfs[0]


@pytest.mark.full
@pytest.mark.interop
def test_both_do_the_same(servers):
    for seed in range(105, 120):
        for step, (theirs, ours), states in steps(servers, seed):
            is_vague = theirs[1] in ("AccessControlException", "ParentNotDirectoryException")
            assert theirs == ours or (is_vague and outcome(ours) == "not done"), (seed, step)
            assert states[0] == states[1], (seed, step)
        for look, path in ((changed, f"/{seed}"), (state, f"/{seed}/.snapshot/half")):
            assert look(servers[0], path) == look(servers[1], path), seed
