"""LangGraph agents are interrupted and resume from their checkpoints, and its store finds memories by meaning."""

import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from phases import URL, embed, expect

SAVERS = (RedisSaver, ShallowRedisSaver)
INDEX = {"dims": 3, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}


class State(TypedDict):
    log: Annotated[list[str], operator.add]


def agent(saver):
    saver.setup()
    graph = StateGraph(State)
    graph.add_node("draft", lambda state: {"log": ["draft"]})
    graph.add_node("approve", lambda state: {"log": [interrupt("send it?")]})
    graph.add_edge(START, "draft").add_edge("draft", "approve")
    return graph.compile(checkpointer=saver)


def threads(kind):
    return [{"configurable": {"thread_id": f"{kind.__name__}-user:{n}"}} for n in (1, 2)]


def produce():
    for kind in SAVERS:
        with kind.from_conn_string(URL, ttl={"default_ttl": 10}) as saver:
            for thread in threads(kind):
                expect("__interrupt__" in agent(saver).invoke({"log": ["héllo"]}, thread), True)
    with RedisStore.from_conn_string(URL, index=INDEX) as store:
        store.setup()
        store.put(("users", "ann"), "food", {"text": "likes pizza", "kind": "taste"})
        store.put(("users", "ann"), "job", {"text": "writes rust", "kind": "fact"})
        store.put(("users", "bob"), "home", {"text": "lives in paris", "kind": "fact"})


def consume():
    for kind in SAVERS:
        first, second = threads(kind)
        with kind.from_conn_string(URL) as saver:
            app = agent(saver)
            expect(app.get_state(first).next, ("approve",))
            expect(app.invoke(Command(resume="yes"), first), {"log": ["héllo", "draft", "yes"]})
            expect(app.get_state(second).values, {"log": ["héllo", "draft"]})
            if kind is RedisSaver:
                expect([state.metadata["step"] for state in app.get_state_history(first)], [2, 1, 0, -1])
                expect([found.metadata["step"] for found in saver.list(first, filter={"source": "input"})], [-1])
                saver.delete_thread(first["configurable"]["thread_id"])
                expect((app.get_state(first).values, app.get_state(second).next), ({}, ("approve",)))
    with RedisStore.from_conn_string(URL, index=INDEX) as store:
        expect(store.get(("users", "ann"), "food").value["text"], "likes pizza")
        expect([item.key for item in store.search(("users", "ann"), query="rust")], ["job", "food"])
        expect(sorted(item.key for item in store.search(("users",), filter={"kind": "fact"})), ["home", "job"])
        expect(sorted(store.list_namespaces()), [("users", "ann"), ("users", "bob")])
        store.delete(("users", "ann"), "job")
        expect([item.key for item in store.search(("users", "ann"), query="rust")], ["food"])
