"""The command line of the Python applications: SCRIPT fresh|before-restart|after-restart PORT.

Files that must outlive a restart go to the working directory.
"""

import sys

WAIT_SECONDS = 30
PHASE = sys.argv[1]
URL = f"redis://127.0.0.1:{int(sys.argv[2])}/0"


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, got {actual!r}")


def embed(text):
    """Stands in for a language model."""
    return [text.count(word) + 0.01 for word in ("pizza", "rust", "paris")]


def run(produce, consume):
    """Runs the steps of this phase. They share no memory, so a restart fits between them."""
    steps = {"fresh": [produce, consume], "before-restart": [produce], "after-restart": [consume]}
    for step in steps[PHASE]:
        step()
    print("passed")
