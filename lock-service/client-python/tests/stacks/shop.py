"""A Django project with a Celery application, in one file. test_stacks.py runs it."""

import os
import time

import django
from celery import Celery
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path

import palisade

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DEBUG=True,
    SECRET_KEY="for tests",
)
django.setup()
client = palisade.Client(timeout=60)
TTL = float(os.environ["TTL"])

# A parent that forks its workers has already used the client.
with client.lock(f"start/{os.getpid()}"):
    pass


def query():
    # If gevent patches after Django was imported, Django gives all greenlets one connection.
    connection.inc_thread_sharing()
    with connection.cursor() as cursor:
        return cursor.execute("select 1").fetchone()[0]


def hold(name):
    with client.lock(name, ttl=TTL, stop_time=0) as lock:
        began, inside = time.monotonic(), query()
        time.sleep(TTL + 0.5)
        result = {"token": lock.token, "began": began, "ended": time.monotonic()}
    return {**result, "queries": [inside, query()]}


urlpatterns = [path("ready", lambda _: JsonResponse({})), path("<name>", lambda _, name: JsonResponse(hold(name)))]
application = get_wsgi_application()

celery = Celery("shop", broker=os.environ.get("BROKER"), backend=os.environ.get("BROKER"))
celery.conf.worker_prefetch_multiplier = 1
celery.task(name="hold")(hold)
