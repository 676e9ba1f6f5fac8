"""Runs a published application while each of three nodes is killed and then frozen.

Only variables configure it. Run this with a Python that has the application and the package `laneway`.
"""

import argparse
import re
import secrets
import shutil
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg2
from rig import HERE, WAIT, Cluster, Rig, get, running, wait_until

ORDERS_PER_FAULT = 5


def airflow_variables(database: str, api_port: int, broker: str) -> dict[str, str]:
    """Celery's settings keep Airflow's defaults: results go to the database, and a send may take a second."""
    return {
        "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
        "AIRFLOW__CELERY__BROKER_URL": broker,
        "AIRFLOW__CELERY__WORKER_CONCURRENCY": "2",
        "AIRFLOW__CELERY__SYNC_PARALLELISM": "2",
        "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": database.replace("://", "+psycopg2://"),
        "AIRFLOW__API__HOST": "127.0.0.1",
        "AIRFLOW__API__PORT": str(api_port),
        "AIRFLOW__API__BASE_URL": f"http://127.0.0.1:{api_port}",
        "AIRFLOW__API_AUTH__JWT_SECRET": secrets.token_hex(64),
        "AIRFLOW__CORE__EXECUTION_API_SERVER_URL": f"http://127.0.0.1:{api_port}/execution/",
        "AIRFLOW__CORE__HOSTNAME_CALLABLE": "socket.gethostname",
        "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
        "AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT": str(WAIT),
        "AIRFLOW__EMAIL__DEFAULT_EMAIL_ON_FAILURE": "False",
        "AIRFLOW__EMAIL__DEFAULT_EMAIL_ON_RETRY": "False",
        "AIRFLOW__METRICS__OTEL_ON": "False",
        "AIRFLOW__METRICS__STATSD_ON": "False",
        "AIRFLOW__TRACES__OTEL_ON": "False",
        "SCARF_ANALYTICS": "false",
        "DO_NOT_TRACK": "1",
    }


def airflow(rig: Rig, cluster: Cluster) -> str:
    database, port = f"postgresql://postgres:unused@127.0.0.1:{rig.postgres()}/postgres", rig.free_port()
    rig.variables.update(airflow_variables(database, port, cluster.url))
    (rig.folder / "airflow/dags").mkdir(parents=True)
    shutil.copy(HERE / "airflow_dag.py", rig.folder / "airflow/dags")
    program = Path(sys.executable).with_name("airflow")
    rig.start("migrate", program, "db", "migrate").finish()
    rig.start("api", program, "api-server", "--apps", "execution")
    worker = rig.start("worker", program, "celery", "worker", "--skip-serve-logs")
    rig.start("parse", program, "dags", "reserialize").finish()
    rig.start("trigger", program, "dags", "trigger", "rounds").finish()
    wait_until("Airflow's API", lambda: get(port, "/execution/health"))
    worker.await_log(" ready.")
    scheduler = rig.start("scheduler", program, "scheduler", "--skip-serve-logs")
    connection = rig.stack.enter_context(closing(psycopg2.connect(database)))

    def select(query: str) -> Any:
        with connection, connection.cursor() as cursor:
            cursor.execute(f"select {query}")
            return cursor.fetchall()

    def gates() -> list[str]:
        failed = select("task_id from task_instance where state = 'failed'")
        assert not failed, f"tasks have failed: {failed}"
        return [task for task in rig.lines("started") if task.startswith("gate")]

    def open_gate() -> None:
        (rig.folder / rig.lines("started")[-1].replace("gate", "open")).touch()

    def run_round() -> None:
        before = gates()
        open_gate()
        wait_until("the next round", lambda: gates() != before)

    try:
        wait_until("the first round", gates)
        cluster.kill_and_freeze_each_node(run_round)
    finally:
        # A task has a process group of its own, so it would outlive its worker.
        for (task,) in select("task_id from task_instance where task_id like 'gate%'"):
            (rig.folder / task.replace("gate", "open")).touch()
    wait_until("the run's end", lambda: select("1 from dag_run where end_date is not null"))
    wait_until("empty queues", cluster.is_drained)
    tasks = sorted(select("task_id, state, try_number from task_instance"))
    assert tasks == [(task, "success", 1) for task in sorted(rig.lines("started"))], tasks
    deliveries = len(re.findall(r"Task execute_workload\S+ received", worker.log))
    timeouts = scheduler.log.count("Celery Task Timeout Error")
    # Airflow repeats a send that it has interrupted, and discards the second copy itself.
    assert len(tasks) <= deliveries <= len(tasks) + timeouts, (deliveries, timeouts)
    return f"{len(tasks)} tasks ran once each, with {deliveries} deliveries and {timeouts} interrupted sends"


def pretix(rig: Rig, cluster: Cluster) -> str:
    rig.variables.update(
        PRETIX_CELERY_BROKER=cluster.url,
        PRETIX_CELERY_BACKEND=cluster.url,
        PRETIX_CONFIG_FILE="/dev/null",
        PRETIX_DATABASE_BACKEND="postgresql",
        PRETIX_DATABASE_HOST="127.0.0.1",
        PRETIX_DATABASE_PORT=str(rig.postgres()),
        PRETIX_DATABASE_NAME="postgres",
        PRETIX_DATABASE_USER="postgres",
        PRETIX_DATABASE_PASSWORD="unused",
        # Nothing listens on these ports.
        PRETIX_MAIL_HOST="127.0.0.1",
        PRETIX_MAIL_PORT=str(rig.free_port()),
        PRETIX_PRETIX_URL=f"http://127.0.0.1:{rig.free_port()}",
        DJANGO_SETTINGS_MODULE="pretix.settings",
    )
    shop = rig.start("shop", sys.executable, HERE / "pretix_shop.py")
    shop.await_log("the shop is open")
    arguments = ["--app", "pretix.celery_app", "worker", "--concurrency", "2", "--loglevel", "info"]
    worker = rig.start("worker", sys.executable, "-m", "celery", *arguments)

    def await_orders() -> None:
        shop.await_log(f"bought {shop.log.count('bought') + ORDERS_PER_FAULT}\n")

    await_orders()
    cluster.kill_and_freeze_each_node(await_orders)
    (rig.folder / "stop").touch()
    orders = shop.finish().count("bought")
    wait_until("empty queues", cluster.is_drained)
    worker.stop()
    received = set(re.findall(r"Task (\S+) received", worker.log))
    ends = Counter(re.findall(r"Task (\S+) (succeeded|raised|retry)", worker.log))
    assert len(received) >= 2 * orders and ends == {(task, "succeeded"): 1 for task in received}, ends
    return f"{len(received)} tasks ran once each, for {orders} orders"


def main() -> None:
    applications = {"airflow": airflow, "pretix": pretix}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("application", choices=applications)
    parser.add_argument("--binary", type=Path, required=True, help="the program `laneway`")
    parser.add_argument("--logs", type=Path, required=True, help="a new folder")
    options = parser.parse_args()
    with running(options.logs) as rig:
        summary = applications[options.application](rig, Cluster(rig, options.binary.resolve()))
    print(f"{options.application}: {summary}")


if __name__ == "__main__":
    main()
