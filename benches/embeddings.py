#!/usr/bin/env python3
"""Writes the vectors of perfgate's search rows: benches/embeddings.py FILE

They are the embeddings of 101,000 definitions from WordNet by all-MiniLM-L6-v2, as rows of 384 little-endian floats.
Needs Debian's wordnet-base, and onnxruntime, tokenizers 0.22 and huggingface_hub from PyPI.
"""

import itertools
import pathlib
import sys

import huggingface_hub
import numpy
import onnxruntime
import tokenizers

MODEL = "Xenova/all-MiniLM-L6-v2"  # The ONNX export of sentence-transformers/all-MiniLM-L6-v2.
ROWS = 101_000
BATCH = 64
PADDING = 0


def definitions():
    files = pathlib.Path("/usr/share/wordnet").glob("data.*")
    lines = (line for file in files for line in file.read_text().splitlines())
    return sorted({line.split(" | ")[1].split(";")[0].strip().lower() for line in lines if " | " in line})


def main():
    tokenizer = tokenizers.Tokenizer.from_file(huggingface_hub.hf_hub_download(MODEL, "tokenizer.json"))
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(huggingface_hub.hf_hub_download(MODEL, "onnx/model.onnx"), options)
    # The shortest texts take the least time, and a batch of equal lengths needs no padding.
    texts = sorted(([token for token in tokenizer.encode(text).ids if token != PADDING] for text in definitions()), key=len)[:ROWS]
    batches = []
    for _, group in itertools.groupby(texts, len):
        group = numpy.array(list(group))
        for ids in numpy.array_split(group, len(group) // BATCH + 1):
            inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            batches.append(model.run(None, inputs)[0].mean(axis=1))
    vectors = numpy.concatenate(batches)
    vectors /= numpy.linalg.norm(vectors, axis=1, keepdims=True)
    numpy.random.default_rng(1).permutation(vectors).astype("<f4").tofile(sys.argv[1])


if __name__ == "__main__":
    main()
