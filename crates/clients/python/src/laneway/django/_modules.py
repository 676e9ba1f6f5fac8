"""Importing this sets Django up and loads each application's jobs, in a worker and its child processes."""

import django
from django.apps import apps
from django.conf import settings
from django.utils.module_loading import autodiscover_modules

if not apps.ready:
    django.setup()
autodiscover_modules("jobs")
# Without this backend, a `tasks.py` may be another library's.
if any(each.get("BACKEND", "").startswith("laneway.") for each in getattr(settings, "TASKS", {}).values()):
    from .tasks import serve_other_tasks

    autodiscover_modules("tasks")
    serve_other_tasks()
