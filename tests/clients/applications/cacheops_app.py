"""Unchanged django-cacheops: its scripts find the keys to invalidate by reading other keys."""

import django
from django.conf import settings
from django.db import connection, models, transaction
from django.test.utils import CaptureQueriesContext
from phases import URL, expect, run

ROWS = 20
settings.configure(
    INSTALLED_APPS=["cacheops", "__main__"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}},
    CACHEOPS_REDIS=URL,
    CACHEOPS={"__main__.*": {"ops": "all", "timeout": 3600}},
)
django.setup()


class Product(models.Model):
    shelf = models.IntegerField()
    price = models.IntegerField()


def prices(**conditions):
    """The matching prices, and whether they came from the cache or the database."""
    with CaptureQueriesContext(connection) as queries:
        found = [product.price for product in Product.objects.filter(**conditions).order_by("pk")]
    return found, "database" if len(queries) else "cache"


def expect_miss_then_hit(expected, **conditions):
    expect(prices(**conditions), (expected, "database"))
    expect(prices(**conditions), (expected, "cache"))


def produce():
    with connection.schema_editor() as editor:
        editor.create_model(Product)
    for n in range(ROWS):
        Product.objects.create(pk=n, shelf=n // 2, price=n)
    for n in range(ROWS):
        expect_miss_then_hit([n], pk=n)
    for shelf in range(ROWS // 2):
        expect_miss_then_hit([2 * shelf, 2 * shelf + 1], shelf=shelf)


def consume():
    # A save invalidates the queries that match its row, and no others.
    for n in range(0, ROWS, 2):
        expect(prices(pk=n), ([n], "cache"))
        Product(pk=n, shelf=n // 2, price=100 + n).save()
        expect_miss_then_hit([100 + n], pk=n)
        expect_miss_then_hit([100 + n, n + 1], shelf=n // 2)
        expect(prices(pk=n + 1), ([n + 1], "cache"))

    with transaction.atomic():
        Product.objects.get(pk=0).delete()
        Product.objects.create(pk=ROWS, shelf=0, price=7)
    expect_miss_then_hit([], pk=0)
    expect_miss_then_hit([1, 7], shelf=0)

    Product.objects.filter(shelf=1).invalidated_update(shelf=2)
    expect_miss_then_hit([], shelf=1)
    expect_miss_then_hit([102, 3, 104, 5], shelf=2)


run(produce, consume)
