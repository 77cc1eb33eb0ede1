"""Files on real processes and disks: kills in the middle of uploads, rot, a disk that is full."""

import json
import random
import threading

import pytest

from tests.chaos.files.stores import Stores
from tests.chaos.volumes import small_volume
from tests.waiting import wait_for

pytestmark = pytest.mark.process


def content(number):
    return random.Random(number).randbytes(1000) * (3_000 if number % 8 == 0 else number % 8)


def holds(path, wanted):
    try:
        return path.read_bytes() == wanted
    except FileNotFoundError:  # a corrupt replica is deleted before it is copied again
        return False


def test_what_was_acknowledged_outlives_kills_of_each_node_of_all_and_rot(tmp_path):
    with Stores.running(tmp_path) as cluster:
        wait_for(cluster.is_recovered, "all nodes store")
        done, stop = [], threading.Event()

        def write(node):
            number = node
            while not stop.wait(0.05):
                if cluster.request(node, "PUT", f"/f{number}", "CREATE", content(number))[0] == 201:
                    done.append(number)
                number += 3

        writers = [threading.Thread(target=write, args=(node,)) for node in cluster.nodes]
        for writer in writers:
            writer.start()
        try:
            for victims in ([1], [2], [3], [1, 2, 3]):
                enough = len(done) + 15
                wait_for(lambda enough=enough: len(done) >= enough, "files are written")
                for node in victims:
                    cluster.kill(node)
                for node in victims:
                    cluster[node].start()
                cluster.wait_serving()
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        wait_for(lambda: cluster.request(1, "PUT", "/rots", "CREATE&overwrite=true", content(0))[0] == 201, "all is repaired")
        wait_for(cluster.is_recovered, "all is repaired")
        located = json.loads(cluster.request(1, "GET", "/rots", "GET_BLOCK_LOCATIONS")[1])["LocatedBlocks"]["locatedBlocks"]
        rotten, lost = (cluster[2].data / "data" / "blocks" / str(each["block"]["blockId"]) for each in located[:2])
        good = rotten.read_bytes()
        rotten.write_bytes(good[:70_000] + b"rot" + good[70_003:])
        lost.unlink()
        assert cluster.request(1, "PUT", "/", "SCRUB")[0] == 200
        wait_for(lambda: lost.exists() and holds(rotten, good), "both are copied again")
        for number in done:
            assert cluster.request(1 + (number + 1) % 3, "GET", f"/f{number}", "OPEN") == (200, content(number))


def test_a_full_disk_refuses_uploads_whole_and_lets_files_be_deleted(tmp_path):
    with small_volume(tmp_path / "volume", 256), Stores.running(tmp_path / "volume", nodes=1) as cluster:
        wait_for(cluster.is_recovered, "it stores")
        assert cluster.request(1, "PUT", "/kept", "CREATE", bytes(100 << 20))[0] == 201
        status, said = cluster.request(1, "PUT", "/more", "CREATE", bytes(150 << 20))
        refusal = json.loads(said)["RemoteException"]
        assert (status, refusal["exception"]) == (403, "IOException") and "No space left" in refusal["message"]
        assert cluster.request(1, "GET", "/more", "GETFILESTATUS")[0] == 404
        assert cluster.request(1, "DELETE", "/kept", "DELETE")[0] == 200
        wait_for(lambda: not any((cluster[1].data / "data" / "blocks").iterdir()), "its blocks are deleted")
        wait_for(lambda: cluster.request(1, "PUT", "/more", "CREATE", bytes(100 << 20))[0] == 201, "there is room")
