INSTALLED_APPS = ["laneway.django"]
TASKS = {"default": {"BACKEND": "laneway.django.tasks.Backend"}}
