#!/usr/bin/env python3
"""The vector row of `perfgate --search` for hnswlib, in one process without a network: benches/hnswlib_limit.py FILE THREADS"""

import statistics
import sys
import timeit

import hnswlib
import numpy

vectors = numpy.fromfile(sys.argv[1], "<f4").reshape(-1, 384)
stored, queries = vectors[:-1000], vectors[-1000:]
exact = numpy.argpartition(queries @ stored.T, -10)[:, -10:]
index = hnswlib.Index("cosine", 384)
index.init_index(len(stored), M=16, ef_construction=200)
index.set_num_threads(int(sys.argv[2]))
index.add_items(stored)
index.ef = 10
while (recall := numpy.mean([numpy.isin(found, true) for found, true in zip(index.knn_query(queries, 10)[0], exact)])) < 0.95:
    index.ef += index.ef // 10
seconds = statistics.median(timeit.repeat(lambda: index.knn_query(queries, 10), number=1, repeat=30))
print(f"ef {index.ef}, recall {recall:.3f}: {len(queries) / seconds:.0f} per second")
