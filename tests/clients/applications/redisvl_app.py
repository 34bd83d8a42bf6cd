"""RedisVL's semantic cache, built as LiteLLM builds it, and its message history."""

import time

from phases import URL, embed, expect
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import MessageHistory
from redisvl.query.filter import Tag
from redisvl.utils.vectorize import CustomVectorizer


def connect():
    """Creates the index, or compares its schema with FT.INFO."""
    return SemanticCache(
        "llm", vectorizer=CustomVectorizer(embed), redis_url=URL, filterable_fields=[{"name": "team", "type": "tag"}]
    )


def produce():
    cache = connect()
    cache.store("where is paris", "France", filters={"team": "a-1"})
    cache.store("what is rust", "a language", filters={"team": "a-1"}, ttl=1)
    history = MessageHistory("chat", session_tag="ann", redis_url=URL)
    for n in range(4):
        history.add_message({"role": "user", "content": f"line {n}"})


def consume():
    cache = connect()
    expect(
        [hit["response"] for hit in cache.check("paris is where?", filter_expression=Tag("team") == "a-1")], ["France"]
    )
    expect((cache.check("paris is where?", filter_expression=Tag("team") == "b"), cache.check("best pizza")), ([], []))
    time.sleep(1.1)
    expect(cache.check("rust?"), [])
    cache.delete()
    history = MessageHistory("chat", session_tag="ann", redis_url=URL)
    expect(history.get_recent(top_k=2, as_text=True), ["line 2", "line 3"])
