"""Python imports this at its start, so Celery's tests and the workers that they start know Laneway's URLs."""

import laneway.celery  # noqa: F401
