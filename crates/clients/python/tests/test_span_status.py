from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Queue, wait_until
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from laneway import DeadLetter, Postpone, RetryAfter, Sleep

ATTRIBUTES = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}


@pytest.mark.usefixtures("short_polls")
def test_a_handlers_span_is_an_error_only_if_its_attempt_has_failed(client, name, monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    errors = [Sleep(60), Postpone(60), RetryAfter(60), DeadLetter("no"), ValueError("no")]
    jobs, plain = client.message_queue(name), Queue(client, "standard", f"{name}-plain", attempts=1)

    @jobs.job(max_attempts=1)
    def throw(job, index: int):
        raise errors[index]

    def sleep(message):
        raise Sleep(60)

    ids = [throw.options(attributes=ATTRIBUTES).send(index).status()["messageId"] for index in range(5)]
    # Only a job can sleep.
    ids.append(plain.api.send(1, attributes=ATTRIBUTES).id)
    worker = jobs.job_worker(concurrency=5)
    with ThreadPoolExecutor() as pool, plain.working(sleep):
        pool.submit(worker.run)
        try:
            wait_until(lambda: len(exporter.get_finished_spans()) >= len(ids))
        finally:
            worker.stop()
    spans = {span.attributes["messaging.message.id"]: span for span in exporter.get_finished_spans()}
    found = [(spans[id].status.status_code.name, len(spans[id].events)) for id in ids]
    assert found == [("UNSET", 0)] * 2 + [("ERROR", 1)] * 4
