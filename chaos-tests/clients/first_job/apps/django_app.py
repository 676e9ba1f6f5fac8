import os
import time

import django
from django.apps import apps
from django.tasks import task
from handler import work

if not apps.ready:
    os.environ["DJANGO_SETTINGS_MODULE"] = "django_settings"
    django.setup()


@task  # type: ignore[misc]
def job(ms: int) -> int:
    return work(ms)


send = job.enqueue


def bulk(count: int, ms: int) -> None:
    for _ in range(count):
        send(ms)


def call() -> None:
    result = send(0)
    while not result.is_finished:
        time.sleep(0.001)
        result.refresh()
