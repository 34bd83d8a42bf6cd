"""Unchanged Dramatiq: its broker is one script that declares none of its keys."""

from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.rate_limits import ConcurrentRateLimiter
from dramatiq.rate_limits.backends import RedisBackend as LimiterBackend
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from phases import URL, WAIT_SECONDS, expect, run

MESSAGES = 100
WAIT_MS = WAIT_SECONDS * 1000
SENT = Path("sent.jsonl")
broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL), store_results=True))
dramatiq.set_broker(broker)
recorded = []
attempts = {"flaky": 0, "broken": 0}


@dramatiq.actor
def record(n):
    recorded.append(n)
    return n * n


@dramatiq.actor
def add(a, b):
    return a + b


@dramatiq.actor(max_retries=2, min_backoff=10, max_backoff=20)
def attempt(name, failures):
    attempts[name] += 1
    if attempts[name] <= failures:
        raise ValueError(name)
    return name


def produce():
    sent = [record.send(n) for n in range(MESSAGES)]
    sent.append(add.send_with_options(args=(1, 2), delay=100))
    sent.append((add.message(1, 2) | add.message(3) | add.message(4)).run().messages[-1])
    sent.append(attempt.send("flaky", 2))
    sent.append(attempt.send("broken", 9))
    SENT.write_bytes(b"\n".join(message.encode() for message in sent))


def outcome(message):
    try:
        return message.get_result(block=True, timeout=WAIT_MS)
    except dramatiq.results.ResultFailure as failure:
        return failure.orig_exc_type


def consume():
    sent = [dramatiq.Message.decode(line) for line in SENT.read_bytes().splitlines()]
    worker = dramatiq.Worker(broker, worker_threads=4, worker_timeout=100)
    worker.start()
    squares = [n * n for n in range(MESSAGES)]
    expect([outcome(message) for message in sent], [*squares, 3, 10, "flaky", "ValueError"])
    broker.join("default", timeout=WAIT_MS)
    worker.stop(timeout=WAIT_MS)
    expect(sorted(recorded), list(range(MESSAGES)))
    expect(attempts, {"flaky": 3, "broken": 3})
    expect(broker.client.zcard("dramatiq:default.XQ"), 1)

    mutex = ConcurrentRateLimiter(LimiterBackend(url=URL), "mutex", limit=1)
    for _ in range(2):
        with mutex.acquire() as first, mutex.acquire(raise_on_failure=False) as second:
            expect((first, second), (True, False))


run(produce, consume)
