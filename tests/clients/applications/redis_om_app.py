"""Redis OM saves hash and JSON models, and finds them by tag, range, nested field and text."""

from phases import expect
from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, Migrator


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Customer(JsonModel, index=True):
    name: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    tags: list[str] = Field(index=True)
    bio: str = Field(index=True, full_text_search=True)
    address: Address


class Product(HashModel, index=True):
    name: str = Field(index=True)
    price: float = Field(index=True, sortable=True)


def names(query):
    return [found.name for found in query.sort_by("age").all()]


def produce():
    Migrator().run()
    for name, age, tags, bio, city in [
        ("ann", 38, ["a", "b"], "likes running", "San Jose"),
        ("bob", 25, ["b"], "cooks", "Oslo"),
        ("cy", 61, ["c"], "runs", "Oslo"),
    ]:
        Customer(pk=name, name=name, age=age, tags=tags, bio=bio, address=Address(city=city)).save()
    for name, price in [("pen", 1.5), ("ink", 9.0)]:
        Product(name=name, price=price).save()


def consume():
    last = Customer.get("cy")
    expect(last.address.city, "Oslo")
    expect(names(Customer.find(Customer.age > 30)), ["ann", "cy"])
    expect(names(Customer.find((Customer.address.city == "San Jose") | (Customer.name == "bob"))), ["bob", "ann"])
    expect(names(Customer.find(Customer.tags << ["b"], Customer.name != "bob")), ["ann"])
    expect(names(Customer.find(Customer.bio % "run")), ["ann", "cy"])
    last.update(age=20)
    expect(names(Customer.find()), ["cy", "bob", "ann"])
    Customer.delete(last.pk)
    expect(Customer.find().count(), 2)
    expect([found.name for found in Product.find(Product.price < 5).all()], ["pen"])
