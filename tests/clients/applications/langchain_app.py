"""LangChain's vector store, on hashes and on JSON, and its chat history."""

from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisVectorStore
from phases import URL, embed, expect
from redisvl.query.filter import Num, Tag

# A second chat history fails on FT.INFO in RESP3, with Redis too.
RESP2_URL = f"{URL}?protocol=2"


class WordCounts(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


def stores():
    schema = [{"name": "topic", "type": "tag"}, {"name": "year", "type": "numeric"}]
    for storage, algorithm in (("hash", "FLAT"), ("json", "HNSW")):
        yield RedisVectorStore(
            WordCounts(),
            redis_url=URL,
            index_name=f"notes-{storage}",
            storage_type=storage,
            indexing_algorithm=algorithm,
            metadata_schema=schema,
        )


def texts(documents):
    return [document.page_content for document in documents]


def produce():
    for store in stores():
        facts = [{"topic": "food", "year": 2020}, {"topic": "travel", "year": 2021}, {"topic": "code", "year": 2022}]
        store.add_texts(["pizza", "pizza in paris", "rust"], facts, keys=["a", "b", "c"])
    for session in ("user-1", "user-2"):
        history = RedisChatMessageHistory(session, redis_url=RESP2_URL)
        history.add_user_message(f"I am {session}")
        history.add_ai_message("Running late?")


def consume():
    for store in stores():
        expect(texts(store.similarity_search("pizza", k=2)), ["pizza", "pizza in paris"])
        expect(texts(store.similarity_search("pizza", filter=Tag("topic") == "code")), ["rust"])
        [(document, distance)] = store.similarity_search_with_score("pizza", k=1, filter=Num("year") > 2020)
        expect((document.metadata["topic"], round(distance, 2)), ("travel", 0.29))
        expect(texts(store.max_marginal_relevance_search("pizza", k=2, lambda_mult=0.1)), ["pizza", "rust"])
        store.delete(["a"])
        expect(texts(store.similarity_search("pizza", k=1)), ["pizza in paris"])
    first, second = (RedisChatMessageHistory(session, redis_url=RESP2_URL) for session in ("user-1", "user-2"))
    expect([message.content for message in first.messages], ["I am user-1", "Running late?"])
    expect([found["content"] for found in first.search_messages("run")], ["Running late?"])
    first.clear()
    expect((len(first), len(second)), (0, 2))
