"""What grants and HDFS permissions allow a signed-in user."""

import asyncio
import json
from itertools import product

import pytest

from loggos.files.limits import LISTING_ENTRIES
from loggos.files.path_grants import PathGrants
from loggos.files.webhdfs.rights import RIGHTS
from loggos.security.grants import Operation, Principal, ResourceType
from tests.files.simulation.kit import BLOCK
from tests.files.webhdfs.http_client import METHODS
from tests.files.webhdfs.secured_play import DENIED, allow, deny, secured_story

# What each operation needs, stated independently of the server's table.
NEEDS = {
    "": """GETHOMEDIRECTORY GETTRASHROOT GETTRASHROOTS GETSERVERDEFAULTS GETSTATUS GETNODES GETSNAPSHOTTABLEDIRECTORYLIST
        GETSTORAGE GETDELEGATIONTOKEN RENEWDELEGATIONTOKEN CANCELDELEGATIONTOKEN""",
    "DESCRIBE": """GETFILESTATUS GETFILELINKSTATUS GETLINKTARGET LISTSTATUS LISTSTATUS_BATCH GETACLSTATUS GETSNAPSHOTLIST FSCK
        GETSTORAGEPOLICY GETALLSTORAGEPOLICY GETECPOLICY GETECPOLICIES GETECCODECS GETCONTENTSUMMARY GETQUOTAUSAGE
        GETSNAPSHOTDIFF GETSNAPSHOTDIFFLISTING GETREPLICAS LISTDIRECTORIES""",
    "READ": """OPEN GETFILECHECKSUM GETFILEBLOCKLOCATIONS GET_BLOCK_LOCATIONS GETXATTRS LISTXATTRS CHECKACCESS GETOBJECTHEADERS
        OPENFILES""",
    "CREATE": "MKDIRS CREATE CREATESYMLINK",
    "WRITE": """APPEND TRUNCATE SETREPLICATION SETTIMES SETXATTR REMOVEXATTR SETSTORAGEPOLICY UNSETSTORAGEPOLICY
        SATISFYSTORAGEPOLICY SETECPOLICY UNSETECPOLICY""",
    "CREATE WRITE": "PUTOBJECT",
    "DELETE": "DELETE DELETEOBJECT",
    "CREATE DELETE": "RENAME",
    "WRITE DELETE": "CONCAT",
    "ALTER": """SETPERMISSION SETOWNER SETACL MODIFYACLENTRIES REMOVEACLENTRIES REMOVEDEFAULTACL REMOVEACL CREATESNAPSHOT
        RENAMESNAPSHOT DELETESNAPSHOT""",
    "admin": """ALLOWSNAPSHOT DISALLOWSNAPSHOT SETQUOTA SETQUOTABYSTORAGETYPE ENABLEECPOLICY DISABLEECPOLICY SETNODE SCRUB
        RESTORES3METADATA
        BALANCE""",
}
PARAMETERS = {"destination": "/d/moved", "sources": "/d/source", "fsaction": "r--", "paths": "/d/f"}
RIGHT_NAMES = ("DESCRIBE", "READ", "CREATE", "WRITE", "DELETE", "ALTER")


def test_every_operation_has_a_right():
    assert sorted(METHODS) == sorted(RIGHTS) == sorted(op for ops in NEEDS.values() for op in ops.split())


@secured_story()
async def test_every_operation_is_refused_without_its_right(play):
    async def lacks_right(user, op):
        answer = await play.send(user, op, "/d/f", **PARAMETERS)
        assert answer.status not in (0, 401), (user, op, answer)
        return answer.exception == DENIED and " needs the " in answer.json["message"]

    await play.add_user("nobody", allow("/", resource=ResourceType.ZNODE), allow("/d/f2"), allow("/d", is_prefix=False))
    await play.add_user("all", allow("/"))
    for right in RIGHT_NAMES:
        await play.add_user(f"no-{right}", allow("/"), deny("/d", Operation[right]))
    for needs, ops in NEEDS.items():
        rights = [right for right in needs.split() if right != "admin"]
        exact = "-".join(["just", *needs.split()])
        await play.add_user(exact, *[allow("/d", Operation[right]) for right in rights], roles=("admin",) * (needs == "admin"))
        lacking = ["all"] if needs == "admin" else ["nobody", *[f"no-{right}" for right in rights]] if needs else []
        for op in ops.split():
            assert (await play.request(METHODS[op], "/d/f", op, **PARAMETERS)).status == 401, op
            assert [user for user in [*lacking, exact] if await lacks_right(user, op)] == lacking, op


@pytest.mark.slow
@secured_story()
async def test_a_batch_of_files_holds_only_what_its_user_may_open(play):
    await play.add_user("boss", roles=("admin",))
    await play.add_user("alice", allow("/data"), deny("/data/sealed", Operation.READ))
    await play.write("boss", "/data/f", "/data/sealed", "/other/f", "/data/shut/f")
    await play.write("boss", "/data/private", permission="600")
    assert await play.may("boss", "SETPERMISSION", "/data/shut", permission="700")
    assert await play.may("boss", "ALLOWSNAPSHOT", "/data")
    assert await play.may("boss", "CREATESNAPSHOT", "/data", snapshotname="s")
    for path in ("/data/sealed", "//data/sealed/", "/data/.snapshot/s/sealed", "/other/f"):
        assert not await play.may("alice", "OPENFILES", "/data/f", paths=f"/data/f\n{path}"), path
    for path in ("/data/../other/f", "data/sealed"):
        assert (await play.send("alice", "OPENFILES", "/", paths=path)).status == 400
    answer = await play.send("alice", "OPENFILES", "/", paths="/data/private\n/data/shut/f\n/data/absent\n/data\n/data/f")
    head, _, contents = answer.body.partition(b"\n")
    assert [entry is not None for entry in json.loads(head)["Files"]] == [False, False, False, False, True]
    assert contents == b"abc"


@pytest.mark.slow
@secured_story()
async def test_a_batch_of_listings_shows_only_what_single_listings_show(play):
    await play.add_user("boss", roles=("admin",))
    await play.add_user("alice", allow("/data"), deny("/data/hidden"), allow("/other/hers"))
    await play.write("boss", "/data/f", "/data/hidden/f", "/data/shut/f", "/other/hers/f", "/other/his/f", "/third/f")
    assert await play.may("boss", "SETPERMISSION", "/data/shut", permission="700")
    assert await play.may("boss", "ALLOWSNAPSHOT", "/data")
    assert await play.may("boss", "CREATESNAPSHOT", "/data", snapshotname="s")
    for path in ("/data/hidden", "//data/hidden/", "/data/.snapshot/s/hidden", "/other/his", "/third"):
        assert not await play.may("alice", "LISTDIRECTORIES", "/data", paths=f"/data\n{path}"), path
    visible = ["/", "/data", "/other", "/data/.snapshot", "/data/.snapshot/s"]
    paths = "\n".join(["/data/shut", "/data/absent", "/data/f", *visible])
    answer = await play.send("alice", "LISTDIRECTORIES", "/", paths=paths)
    singles = [json.loads((await play.send("alice", "LISTSTATUS", path)).body)["FileStatuses"]["FileStatus"] for path in visible]
    assert json.loads(answer.body)["Listings"] == [None, None, None, *singles]
    assert [[each["pathSuffix"] for each in listing] for listing in singles[1:3]] == [["f", "shut"], ["hers"]]


@secured_story()
async def test_one_grant_is_enough_and_chmod_still_protects(play):
    for user in ("alice", "bob"):
        await play.add_user(user, allow("/data"), roles=("staff",))
    await play.write("alice", "/data/open")
    await play.write("alice", "/data/private", "/data/tree/private", permission="600")
    await play.write("bob", "/data/bobs", "/data/tree/bobs")
    assert not await play.may("alice", "MKDIRS", "/database")
    assert (await play.send("bob", "OPEN", "/data/open")).body == b"abc"
    assert not await play.may("bob", "APPEND", "/data/open", b"x")
    assert not await play.may("bob", "SETPERMISSION", "/data/private", permission="666")
    assert not await play.may("bob", "OPEN", "/data/private")
    assert not await play.may("bob", "DELETE", "/data/private")
    assert not await play.may("bob", "DELETE", "/data/tree", recursive="true")
    assert await play.may("bob", "MKDIRS", "/user/bob/.Trash")
    assert not await play.may("bob", "RENAME", "/data/tree", destination="/user/bob/.Trash")
    assert not await play.may("bob", "RENAME", "/data/private", destination="/data/taken")
    assert not await play.may("bob", "RENAME", "/data/bobs", destination="/data/private", renameoptions="OVERWRITE")
    for mode in ("700", "711", "555"):
        assert await play.may("alice", "MKDIRS", f"/data/{mode}", permission=mode)
        assert not await play.may("bob", "CREATE", f"/data/{mode}/f")
    assert await play.may("alice", "SETOWNER", "/data/private", group="staff")
    assert await play.may("alice", "SETPERMISSION", "/data/private", permission="640")
    assert await play.may("bob", "OPEN", "/data/private")
    assert await play.may("alice", "SETPERMISSION", "/data", permission="1755")
    assert not await play.may("bob", "DELETE", "/data/open")
    await play.add_user("boss", roles=("admin",))
    assert await play.may("boss", "OPEN", "/data/tree/private")
    await play.add_user("root", allow("/data"), roles=("supergroup",))  # The configured superuser's names mean nothing.
    assert not await play.may("root", "OPEN", "/data/tree/private")


@secured_story()
async def test_directories_above_a_grant_belong_to_no_user_and_each_has_a_trash(play):
    for user in ("alice", "bob"):
        await play.add_user(user, allow(f"/teams/{user}"))
        assert await play.may(user, "MKDIRS", f"/teams/{user}/x", permission="700")
        trash = f"/user/{user}/.Trash/Current"
        assert await play.may(user, "MKDIRS", trash, permission="700")
        assert await play.may(user, "RENAME", f"/teams/{user}/x", destination=f"{trash}/x", renameoptions="TO_TRASH")
        assert not await play.may(user, "CREATE", f"/user/{user}/f")
    assert (await play.send("bob", "GETFILESTATUS", "/teams")).json.items() >= {"owner": "root", "permission": "755"}.items()
    assert [await play.names("bob", path) for path in ("/", "/teams", "/user")] == [["teams", "user"], ["bob"], ["bob"]]
    assert (await play.send("alice", "LISTSTATUS_BATCH", "/teams")).json["remainingEntries"] == 0
    assert not await play.may("bob", "GETFILESTATUS", "/teams/alice")
    assert not await play.may("bob", "GETCONTENTSUMMARY", "/teams")
    await play.add_user("reader", allow("/", Operation.READ))
    assert not await play.may("reader", "MKDIRS", "/user/reader/.Trash")
    await play.add_user("carol", allow("/teams/alice/deep/er"))
    assert not await play.may("carol", "MKDIRS", "/teams/alice/deep/er"), "alice's directory has the mode 700"


@secured_story()
async def test_no_operation_gets_around_a_deny(play):
    await play.add_user("boss", roles=("admin",))
    await play.add_user("alice", allow("/data"), deny("/data/a/secret"), deny("/data/sealed", Operation.READ))
    await play.write("boss", "/data/a/secret/f", "/data/a/f", "/data/sealed", "/other/f", permission="666")
    await play.write("alice", "/data/mine", "/data/b/secret/f")
    assert await play.may("boss", "ALLOWSNAPSHOT", "/data")
    assert await play.may("boss", "CREATESNAPSHOT", "/data", snapshotname="s")
    for top in ("/data", "/data/.snapshot/s", "//data/"):
        assert await play.names("alice", f"{top}/a") == ["f"]
        assert await play.may("alice", "OPEN", f"{top}/a/f")
        assert not await play.may("alice", "OPEN", f"{top}/a/secret/f")
    secret_id = (await play.send("boss", "GETFILESTATUS", "/data/sealed")).json["fileId"]
    refused = [
        ("OPEN", f"/.reserved/.inodes/{secret_id}", {}),
        ("OPEN", "/data/sealed", {"namenoderpcaddress": "x"}),
        ("DELETE", "/data/a", {"recursive": "true"}),
        ("RENAME", "/data/a", {"destination": "/data/c"}),
        ("RENAME", "/data/sealed", {"destination": "/data/c"}),
        ("RENAME", "/data/b/secret", {"destination": "/data/a"}),
        ("RENAME", "/data/mine", {"destination": "/other/g"}),
        ("RENAME", "/other/f", {"destination": "/data/g"}),
        ("CONCAT", "/data/mine", {"sources": "/data/b/secret/f,/data/sealed"}),
        ("GETSNAPSHOTDIFF", "/data", {"oldsnapshotname": "s"}),
        ("FSCK", "/data", {}),
        ("MKDIRS", "/data/c", {"lock": "/locks/a", "locktoken": 1}),
    ]
    for op, path, parameters in refused:
        assert not await play.may("alice", op, path, **parameters), (op, path, parameters)
    await play.grant("alice", allow("/locks", Operation.CREATE, resource=ResourceType.ZNODE))
    assert (await play.send("alice", "MKDIRS", "/data/c", lock="/locks/a", locktoken=1)).exception == "LockLostException"


@secured_story()
async def test_a_user_who_may_only_write_can_publish_a_file_but_not_move_it_to_where_it_may_read(play):
    writing = (Operation.CREATE, Operation.WRITE, Operation.DELETE)
    await play.add_user("alice", *[allow("/in", operation) for operation in writing], allow("/own"))
    await play.write("alice", "/in/temporary", "/own/f")
    assert await play.may("alice", "RENAME", "/in/temporary", destination="/in/f", renameoptions="OVERWRITE")
    assert not await play.may("alice", "RENAME", "/in/f", destination="/own/g")
    await play.add_user("bob", allow("/new", Operation.CREATE))
    await play.write("bob", "/new/f")
    assert not await play.may("bob", "CREATE", "/new/f", overwrite="true")
    assert not await play.may("bob", "CREATE", "/new/f", createflag="create,overwrite")


@pytest.mark.slow
@secured_story()
async def test_a_listing_with_hidden_entries_has_full_pages(play):
    names = [f"{number:04}" for number in range(LISTING_ENTRIES + 3)]
    await play.add_user("alice", allow("/d"), deny("/d/0001"), deny(f"/d/{names[-1]}"))
    await play.add_user("boss", roles=("admin",))
    for at in range(0, len(names), 50):
        await asyncio.gather(*[play.send("boss", "CREATE", f"/d/{name}") for name in names[at : at + 50]])
    assert await play.names("alice", "/d") == [names[0], *names[2:-1]]


def test_a_listing_shows_exactly_the_entries_that_the_user_may_see():
    kinds = [
        kind(path, operation, is_prefix=is_prefix)("user:a")
        for kind in (allow, deny)
        for path in ("/d", "/d/x", "/d/x/y")
        for operation in (Operation.ALL, Operation.READ)
        for is_prefix in (True, False)
    ]
    for pair in [(one, other) for one in kinds for other in kinds]:
        grants = PathGrants(Principal("a", grants=pair))
        for directory in filter(grants.may_see, ("/d", "/d/.snapshot/s")):
            names, is_allowlist = grants.listing_filter(directory)
            for name in ("x", "z"):
                assert ((name in names) == is_allowlist) == grants.may_see(f"{directory}/{name}"), (pair, name)


@pytest.mark.slow
@secured_story()
async def test_a_concurrent_delete_does_not_give_a_user_the_directory_above_its_grant(play):
    await play.add_user("boss", roles=("admin",))
    await play.add_user("alice", allow("/all/teams/alice"))

    async def delete(path, delay_s):
        await asyncio.sleep(delay_s)
        await play.send("boss", "DELETE", path, recursive="true")

    for op, body in ("MKDIRS", b""), ("CREATE", b"small"), ("CREATE", bytes(BLOCK)):
        refusals = set()
        for delay_ms, deleted in product(range(12), ("/all", "/all/teams")):
            await delete("/all", 0)
            assert await play.may("alice", "MKDIRS", "/all/teams/alice")
            creation = play.send("alice", op, "/all/teams/alice/x", body, permission="700")
            answer, _ = await asyncio.gather(creation, delete(deleted, delay_ms / 1000))
            teams = play.machine.tree.resolve(["all", "teams"]).node
            assert teams is None or teams.owner == "root"
            if not answer.is_done:
                refusals.add(answer.exception)
        assert "RetriableException" in refusals, "no delete came between the check and the creation"
