"""Word count in the reference systems, run as `others.py NAME IN OUT`.

This script must not import Loggos, because Spark runs it in another interpreter.
"""

from __future__ import annotations

import operator
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator


def plain(source: str, target: str) -> None:
    """Count words with a `Counter` in one process."""
    words = Counter[str]()
    with open(source) as file:
        for line in file:
            words.update(line.split())
    os.mkdir(target)
    with open(f"{target}/part-0", "w") as file:
        file.writelines(f"{word}\t{count}\n" for word, count in words.items())


def spark(source: str, target: str) -> None:
    """Count words with Spark's RDD API on two local cores."""
    from pyspark import SparkConf, SparkContext

    os.environ.update(PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1")
    conf = SparkConf().setAll([("spark.driver.memory", "2g"), ("spark.ui.enabled", "false")])
    words = SparkContext("local[2]", conf=conf).textFile(source).flatMap(str.split).map(lambda word: (word, 1))
    words.reduceByKey(operator.add).map(lambda pair: f"{pair[0]}\t{pair[1]}").saveAsTextFile(target)


def bag(source: str, target: str) -> None:
    """Count words with a Dask bag on two workers."""
    import dask.bag
    import distributed

    with distributed.Client(n_workers=2, threads_per_worker=1, dashboard_address="127.0.0.1:0"):
        words = dask.bag.read_text(source, blocksize=16_000_000).str.split().flatten().frequencies(split_every=4)
        words.map(lambda pair: f"{pair[0]}\t{pair[1]}").to_textfiles(f"{target}/part-*")


def mrjob(source: str, target: str) -> None:
    """Count words with mrjob's inline runner."""
    from mrjob.job import MRJob

    class Words(MRJob):  # type: ignore[misc]
        def mapper(self, _: None, line: str) -> Iterator[tuple[str, int]]:
            for word in line.split():
                yield word, 1

        def reducer(self, word: str, counts: Iterable[int]) -> Iterator[tuple[str, int]]:
            yield word, sum(counts)

        combiner = reducer

    Words(["-q", "--no-conf", "-r", "inline", source, "--output-dir", target]).execute()


if __name__ == "__main__":
    {each.__name__: each for each in (plain, spark, bag, mrjob)}[sys.argv[1]](*sys.argv[2:])
