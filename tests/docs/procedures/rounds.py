"""`rounds.py N` writes round N of znodes, records and files, and checks that the cluster has exactly the rounds 0 to N."""

import os
import random
import sys

import loggos

RECORDS = 30


def files_of(number):
    """Return one file that is packed with others, and one that has a block of its own."""
    return {f"/rounds/{number}-{size}": random.Random(number).randbytes(size) for size in (100, 1_500_000)}


def main(last):
    rounds = range(last + 1)
    with loggos.connect(*os.environ.get("LOGGOS_CLUSTER", "").split()) as cluster:
        cluster.kazoo.create(f"/rounds/{last}", b"%d" % last, makepath=True)
        assert sorted(int(cluster.kazoo.get(f"/rounds/{n}")[0]) for n in cluster.kazoo.get_children("/rounds")) == [*rounds]

        topic = cluster.topic("rounds", int)
        for value in range(last * RECORDS, (last + 1) * RECORDS):
            topic.send(value, key=str(value))
        values = sorted(record.value for record in topic.read(timeout=0.5))
        assert values == [*range(len(rounds) * RECORDS)], values

        cluster.fs.pipe(files_of(last))
        for number in rounds:
            for path, content in files_of(number).items():
                assert cluster.fs.cat_file(path) == content, path


if __name__ == "__main__":
    main(int(sys.argv[1]))
