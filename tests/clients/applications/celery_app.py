"""Unchanged Celery, with the server as its broker and result backend."""

from celery import Celery, chain, chord, group
from celery.contrib.testing.worker import start_worker
from phases import URL, WAIT_SECONDS, expect, run

TASKS = 50
app = Celery("tasks", broker=URL, backend=URL)
recorded = []


@app.task
def record(n):
    recorded.append(n)
    return n * n


@app.task
def add(a, b):
    return a + b


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True, max_retries=2)
def flaky(self, failures):
    if self.request.retries < failures:
        raise self.retry(exc=ValueError("broken"), countdown=0)
    return self.request.retries


def produce():
    for n in range(TASKS):
        record.apply_async((n,), task_id=f"record-{n}")
    add.apply_async((1, 2), countdown=0.1, task_id="delayed")
    chain(add.s(1, 2), add.s(3), add.s(4).set(task_id="chain")).delay()
    chord(add.s(n, n) for n in range(10))(total.s().set(task_id="chord"))
    flaky.apply_async((2,), task_id="flaky")
    flaky.apply_async((9,), task_id="broken")


def outcome(task_id):
    return app.AsyncResult(task_id).get(timeout=WAIT_SECONDS, propagate=False, disable_sync_subtasks=False)


def consume():
    # The worker is a thread, so it cannot outlive this process.
    with start_worker(app, perform_ping_check=False, shutdown_timeout=WAIT_SECONDS):
        expect([outcome(f"record-{n}") for n in range(TASKS)], [n * n for n in range(TASKS)])
        expect(outcome("delayed"), 3)
        expect(outcome("chain"), 10)
        expect(outcome("chord"), 90)
        expect(outcome("flaky"), 2)
        expect(repr(outcome("broken")), "ValueError('broken')")
        # These wake a worker in BRPOP, and their results arrive by pub/sub.
        live = group(add.s(n, 1) for n in range(10)).delay()
        expect(live.get(timeout=WAIT_SECONDS, disable_sync_subtasks=False), list(range(1, 11)))
        replies = app.control.ping(timeout=WAIT_SECONDS, limit=1)
        expect([list(reply.values()) for reply in replies], [[{"ok": "pong"}]])
    expect(recorded, list(range(TASKS)))
    expect(app.backend.client.exists("celery", "unacked", "unacked_index"), 0)


run(produce, consume)
