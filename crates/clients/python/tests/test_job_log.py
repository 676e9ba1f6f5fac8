"""A job's log, from `job.log` and from `logging`."""

import asyncio
import logging

import pytest
from conftest import WAIT, wait_until
from test_work_command import Shop

import laneway
from laneway.testing import inline

pytestmark = pytest.mark.usefixtures("short_polls")

MODULE = """
import asyncio, logging, os, pathlib, time
import laneway

queue = laneway.Client().message_queue(os.environ["QUEUE"])
log = logging.getLogger("shop")
log.warning("outside")

def meet(number):
    pathlib.Path(str(number)).touch()
    while not all(pathlib.Path(each).exists() for each in "01"):
        time.sleep(0.02)

@queue.job
def blocking(job, number: int):
    log.info("before %d", number)
    meet(number)
    log.warning("after %d", number)

@queue.job
async def awaiting(job, number: int):
    log.info("before %d", number)
    await asyncio.to_thread(meet, number)
    log.warning("after %d", number)

@queue.job(max_attempts=1)
def die(job):
    job.log("last words")
    os._exit(3)

@queue.job
def hang(job):
    log.warning("not captured")
    job.log("first")
    while not pathlib.Path("go").exists():
        time.sleep(0.02)
    job.log("second")
    while not job.cancelled:
        time.sleep(0.02)
"""


class Unprintable:
    def __str__(self):
        raise ValueError


def lines_of(status):
    return [(line["attempt"], line["text"]) for line in status.get("log", {}).get("lines", [])]


def run(url, name, function):
    """Returns the status of the job, once it has ended."""

    async def main():
        async with laneway.AsyncClient(url) as client:
            queue = client.message_queue(name)
            handle = await queue.job(function).send()
            worker = queue.job_worker()
            working = asyncio.create_task(worker.run())
            await asyncio.gather(handle.result(WAIT), return_exceptions=True)
            worker.stop()
            await working
            return await handle.status()

    return asyncio.run(main())


def ending_with(*errors):
    """A job whose deliveries raise these in turn."""
    outcomes = iter([*errors, None])

    async def work(job):
        job.log(type(error := next(outcomes)).__name__)
        if error:
            raise error

    return work


def through_all_outcomes(last=None):
    return ending_with(laneway.RetryAfter(0), laneway.Postpone(0), laneway.Sleep(0), last)


@pytest.mark.parametrize(("last", "state"), [(None, "succeeded"), (laneway.DeadLetter("no"), "failed")])
def test_lines_travel_with_every_outcome(proxy, name, last, state):
    proxy.respond = lambda request: (400, b"") if "visibility" in request.path else request.forward()
    status = run(proxy.url, name, through_all_outcomes(last))
    assert status["state"] == state
    assert lines_of(status) == [(1, "RetryAfter"), (2, "Postpone"), (2, "Sleep"), (2, type(last).__name__)]


@pytest.mark.parametrize("refusal", [400, 413, 429])
def test_a_request_that_is_refused_with_logs_goes_again_without(proxy, name, refusal):
    proxy.respond = lambda request: (refusal, b"") if b"atMs" in request.body else request.forward()
    status = run(proxy.url, name, through_all_outcomes())
    assert (status["state"], status["attempts"], lines_of(status)) == ("succeeded", 2, [])


def test_the_last_lines_are_kept_whatever_they_hold(url, name):
    async def work(job):
        for value in ["€" * 2000] * 10 + ["a\ud800\0", {"b": 1}, Unprintable()]:
            job.log(value)

    status = run(url, name, work)
    texts = ["€" * 1365] * 3 + ["a?\0", "{'b': 1}", "<unprintable Unprintable>"]
    assert (lines_of(status), status["log"]["dropped"]) == ([(1, text) for text in texts], 7)


@pytest.fixture
def shop(tmp_path, url, client, name):
    (tmp_path / "logged.py").write_text(MODULE)
    return Shop(tmp_path, url, client, name)


@pytest.mark.parametrize(
    ("job", "mode"),
    [("blocking", "--concurrency"), ("awaiting", "--concurrency"), ("blocking", "--processes")],
)
def test_the_flag_gives_each_job_its_own_records(shop, job, mode):
    with shop.working("logged", "--capture-logs", mode, "2"):
        for number, handle in enumerate([shop.send(job, number=number) for number in range(2)]):
            handle.result(WAIT)
            expected = [(1, f"INFO shop: before {number}"), (1, f"WARNING shop: after {number}")]
            assert lines_of(handle.status()) == expected
    assert "after 1" in shop.log.read_text()


def test_a_child_that_hangs_or_dies_keeps_its_lines(shop):
    with shop.working("logged", "--processes", "1", "--shutdown-timeout", "0"):
        dying = shop.send("die")
        wait_until(lambda: dying.status()["state"] == "failed")
        assert lines_of(dying.status()) == [(1, "last words")]
        hanging = shop.send("hang")
        wait_until(lambda: lines_of(hanging.status()))
        (shop.folder / "go").touch()
        wait_until(lambda: lines_of(hanging.status()) == [(1, "first"), (1, "second")])


def test_a_test_sees_the_lines_without_a_broker():
    log = logging.Logger("shop")
    log.addHandler(laneway.JobLogHandler())
    with inline(), laneway.Client("http://127.0.0.1:1") as client:

        @client.message_queue("q").job
        def work(job):
            job.log("direct")
            log.info("through %s", "logging")

        handle = work.send()
        log.info("outside")
        assert lines_of(handle.status()) == [(1, "direct"), (1, "through logging")]
    work(job := laneway.Job())
    assert job.logged == ["direct"]


CONFIGURED = """
import logging, logging.handlers, os, queue, re, sys
import laneway

laneway._worker._POLL_SECONDS = 0

class Masking(logging.Formatter):
    def format(self, record):
        return re.sub(r"\\d{16}", "****", super().format(record))

class MaskingHandler(logging.StreamHandler):
    def emit(self, record):
        print(Masking().format(record), file=sys.stderr)

def for_errors(handler):
    handler.setFormatter(Masking("%%(levelname)s|%%(message)s"))
    handler.setLevel(logging.ERROR)
    return handler

def masking(handler):
    handler.setFormatter(Masking("%%(levelname)s|%%(message)s"))
    handler.setLevel(logging.INFO)
    # It counts, so a second call for one record would show.
    seen = []
    handler.addFilter(lambda record: record.msg != "repeated" or seen.append(1) or len(seen) %% 2)
    return handler

root, log = logging.root, logging.getLogger("shop")
log.setLevel(logging.DEBUG)
%s

@laneway.Client().message_queue(os.environ["QUEUE"]).job
def pay(job):
    log.debug("secret")
    log.info("card %%s", "4" * 16)
    for _ in range(4):
        log.info("repeated")

@laneway.Client().message_queue(os.environ["QUEUE"] + "-refunds").job
def refund(job):
    log.debug("secret")
    log.info("refunding")
    log.error("card %%s", "4" * 16)
"""

MASKED = ["INFO|card ****", "INFO|repeated", "INFO|repeated"]
CONSOLE = "masking(logging.StreamHandler())"


def captured(shop, setup, *flags, job=("pay",)):
    (shop.folder / "configured.py").write_text(CONFIGURED % setup)
    with shop.working("configured", "--capture-logs", *flags):
        (handle := shop.send(*job)).result(WAIT)
        return [text for _, text in lines_of(handle.status())]


@pytest.mark.parametrize(
    ("setup", "flags"),
    [
        (f"root.addHandler({CONSOLE})", []),
        (f"root.addHandler({CONSOLE})", ["--processes", "1"]),
        (f"log.addHandler({CONSOLE})", []),
        (f"log.addHandler(logging.FileHandler('debug')); root.addHandler({CONSOLE})", []),
    ],
    ids=["root", "processes", "logger", "beside a file"],
)
def test_the_flag_copies_what_is_printed_as_it_is_printed(shop, setup, flags):
    assert captured(shop, setup, *flags) == MASKED
    assert [line for line in shop.log.read_text().splitlines() if line in MASKED] == MASKED


def test_the_flag_copies_what_the_only_handler_writes_to_a_file(shop):
    setup = "root.addHandler(masking(logging.handlers.RotatingFileHandler('out', maxBytes=1 << 20)))"
    assert captured(shop, setup) == MASKED


ERROR_FILE = "for_errors(logging.FileHandler('errors'))"
MAIN_FILE = "masking(logging.FileHandler('out'))"


@pytest.mark.parametrize(
    ("setup", "first"),
    [
        (f"log.addHandler({ERROR_FILE})", "INFO shop: refunding"),
        (f"log.addHandler({ERROR_FILE}); root.addHandler({MAIN_FILE})", "INFO|refunding"),
        (f"log.addHandler({ERROR_FILE}); log.addHandler({MAIN_FILE})", "INFO|refunding"),
        (f"root.addHandler({ERROR_FILE}); root.addHandler({MAIN_FILE})", "INFO|refunding"),
        (f"log.addHandler({ERROR_FILE}); root.addHandler({CONSOLE})", "INFO|refunding"),
    ],
    ids=["alone", "beside the root's file", "beside its own file", "on the root", "beside the console"],
)
def test_a_file_for_errors_hides_no_line(shop, setup, first):
    assert captured(shop, setup, job=("refund", "-refunds")) == [first, "ERROR|card ****"]
    assert "JobLogHandler" not in shop.log.read_text()


def test_the_flag_warns_if_it_cannot_choose_between_a_loggers_files(shop):
    assert captured(shop, f"log.addHandler({MAIN_FILE}); log.addHandler(logging.FileHandler('debug'))") == []
    assert "the loggers ['shop']" in shop.log.read_text()


@pytest.mark.parametrize("handler", ["MaskingHandler()", "logging.handlers.QueueHandler(queue.Queue())"])
def test_the_flag_warns_if_it_cannot_know_what_is_printed(shop, handler):
    assert captured(shop, f"root.addHandler({handler}); logging.getLogger('laneway').propagate = False") == []
    assert "JobLogHandler" in shop.log.read_text()


def test_the_flag_leaves_out_a_logger_that_does_not_propagate(shop):
    assert captured(shop, f"log.addHandler({CONSOLE}); log.propagate = False") == []


def test_the_flag_adds_nothing_to_the_users_own_handler(shop):
    setup = f"root.addHandler({CONSOLE}); root.addHandler(laneway.JobLogHandler())"
    assert captured(shop, setup) == ["secret", "card " + "4" * 16] + ["repeated"] * 4
