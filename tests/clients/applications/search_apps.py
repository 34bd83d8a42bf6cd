"""Runs the applications that need search. They share a process, since most of their time goes into imports."""

import importlib
import os

import redis
from phases import URL, expect, run

# The libraries read these variables when they are imported.
os.environ.update(REDIS_OM_URL=URL, LANGSMITH_TRACING="false")
APPLICATIONS = [importlib.import_module(f"{name}_app") for name in ("redisvl", "redis_om", "langchain", "langgraph")]
SERVER = redis.Redis.from_url(URL)


def indexes():
    return b" ".join(sorted(SERVER.execute_command("FT._LIST")))


def produce():
    for application in APPLICATIONS:
        application.produce()
    SERVER.set("indexes", indexes())


def consume():
    # Most of the libraries would create a lost index again.
    expect(indexes(), SERVER.get("indexes"))
    for application in APPLICATIONS:
        application.consume()


run(produce, consume)
