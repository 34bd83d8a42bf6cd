"""Celery on Sentinel, as broker and result backend: every task that was accepted runs although the primary is killed.

usage: celery_app.py PORT...

It prints "running" when the primary may be killed. The file `failed-over` in the working directory says that it was.
The worker is in a task at that moment, with more in the queue. It is not between its BRPOP and its next command, where
Celery holds a task only in memory, with any server.
"""

import sys
import time
from pathlib import Path

from celery import Celery
from celery.contrib.testing.worker import start_worker
from redis.backoff import NoBackoff
from redis.retry import Retry

TASKS_BEFORE = 50
TASKS_AFTER = 50
BUSY_TASK = 10
STEPS = 3000
URL = ";".join(f"sentinel://127.0.0.1:{int(port)}" for port in sys.argv[1:])
KILLED = Path("failed-over")

app = Celery("tasks", broker=URL, backend=URL)
# redis-py spends seconds on retries at a dead Sentinel, for each of Celery's connections, before it asks the next.
options = {"master_name": "mymaster", "sentinel_kwargs": {"retry": Retry(NoBackoff(), 0)}}
app.conf.broker_transport_options = options
app.conf.result_backend_transport_options = options
processed = set()


def wait_for(condition):
    for _ in range(STEPS):
        if condition():
            return
        time.sleep(0.01)
    raise AssertionError("waited in vain")


@app.task
def record(n):
    processed.add(n)
    if n == BUSY_TASK:
        wait_for(KILLED.exists)
    return n


def produce():
    """Returns the numbers of the tasks that were accepted."""
    accepted, after = [], 0
    for n in range(STEPS):
        is_after = KILLED.exists()
        try:
            record.apply_async((n,), task_id=f"record-{n}")
        except Exception as error:
            print(n, repr(error), file=sys.stderr, flush=True)
            time.sleep(0.1)
            continue
        accepted.append(n)
        after += is_after
        if len(accepted) == TASKS_BEFORE:
            wait_for(lambda: BUSY_TASK in processed)
            print("running", flush=True)
        if after == TASKS_AFTER:
            return accepted
        time.sleep(0.01)
    raise AssertionError("the producer did not recover")


with start_worker(app, perform_ping_check=False, shutdown_timeout=30):
    numbers = produce()
    wait_for(lambda: processed >= set(numbers))
    result = record.delay(-1).get(timeout=30, disable_sync_subtasks=False)
    if result != -1:
        raise AssertionError(f"expected -1, got {result!r}")
print("passed")
