"""A Django project with `ATOMIC_REQUESTS` on PostgreSQL. test_stacks.py sends it two requests at once."""

import collections
import os

import django
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

import palisade
from cluster import eventually

database = {"NAME": "postgres", "USER": "test", "HOST": os.environ["DATABASE"], "ATOMIC_REQUESTS": True}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DEBUG=True,
    SECRET_KEY="for tests",
)
django.setup()
client = palisade.Client(timeout=60)
reads = collections.Counter()


def add_credit(customer, token):
    with connection.cursor() as cursor:
        [balance] = cursor.execute("SELECT balance FROM account WHERE name = %s", [customer]).fetchone()
        reads[customer] += 1
        update = "UPDATE account SET balance = %s, fence = %s WHERE name = %s AND fence <= %s"
        assert cursor.execute(update, [balance + 1, token, customer, token]).rowcount == 1


def receipt(customer):
    """Rendering takes so long that the next holder of the lock reads the balance meanwhile."""
    eventually("both requests have read", lambda: reads[customer] == 2)
    return JsonResponse({"accepted": True})


@transaction.non_atomic_requests
def credit(request: HttpRequest, customer: str) -> HttpResponse:
    with client.lock(f"customers/{customer}") as lock, transaction.atomic(durable=True):
        add_credit(customer, lock.token)
    return receipt(customer)


def credit_that_commits_too_late(request, customer):
    with client.lock(f"customers/{customer}") as lock:
        add_credit(customer, lock.token)
    return receipt(customer)


urlpatterns = [
    path("ready", lambda _: JsonResponse({})),
    path("right/<customer>", credit),
    path("wrong/<customer>", credit_that_commits_too_late),
]
application = get_wsgi_application()
