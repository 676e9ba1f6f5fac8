"""Celery's URLs and TLS settings keep the token secret."""

import re

import pytest
from celery import chord
from celery.exceptions import ImproperlyConfigured
from celery_app import make_app
from celery_rig import Site
from conftest import WAIT, free_port

from laneway.celery import _urls

pytestmark = pytest.mark.each_celery

A, B = "127.0.0.1:1", "127.0.0.1:2"


def test_one_url_names_several_nodes():
    app = make_app(f"laneways://:secret@{A}/shop?nodes={B},[::1]")
    with app.connection() as connection:
        for address in (connection.clone().transport.address, app.backend._address):
            assert address.urls == (f"https://{A}", f"https://{B}", "https://[::1]:6632")
            assert (address.token, address.prefix) == ("secret", "shop")


@pytest.mark.parametrize("nodes", ["", f"{B},", f"{B}/shop", f":secret@{B}", "[::1]:99999", f"{B}&a=secret"])
def test_a_wrong_list_of_nodes_is_refused(nodes):
    app = make_app(f"laneway://:secret@{A}?nodes={nodes}")
    for use in (app.connection, lambda: app.backend):
        with pytest.raises(ImproperlyConfigured, match="nodes=HOST") as raised:
            use()
        assert "secret" not in str(raised.value)


def test_a_worker_uses_the_other_nodes_and_shows_no_token(url, tmp_path):
    first = f"127.0.0.1:{free_port()}"
    nodes = f"laneway://:secret@{first}/nodes?nodes={url.removeprefix('http://')}"
    with Site(f"http://{first}", tmp_path, "nodes", broker_url=nodes, result_backend=nodes) as site:
        site.worker("a", "solo", "--without-mingle")
        assert site.task("echo").delay(1).get(WAIT) == 1
        inspect = site.app.control.inspect(timeout=WAIT, limit=1)
        for shown in (inspect.conf(), inspect.report(), inspect.stats(), site.log("a")):
            assert "127.0.0.1" in str(shown)
            assert "secret" not in str(shown)
        assert "list of URLs" not in site.log("a")


def test_no_setting_or_list_shows_a_token(url, tmp_path, name):
    one = f"{url.replace('http://', 'laneway://:secret@')}/{name}"
    with Site(url, tmp_path, name, broker_read_url=f"{one};{one}", broker_write_url=[one, one]) as site:
        site.worker("a", "solo", "--without-mingle")
        inspect = site.app.control.inspect(timeout=WAIT, limit=1)
        for shown in (inspect.conf(), inspect.report(), inspect.stats(), site.log("a")):
            assert "127.0.0.1" in str(shown)
            assert "secret" not in str(shown)


def test_a_namespace_holds_all_of_an_applications_keys(proxy, tmp_path, name):
    node = proxy.url.removeprefix("http://")
    own = f"laneway://{node}/{name}?namespace={name}.celery&nodes={node}"
    with Site(proxy.url, tmp_path, name, broker_url=own, result_backend=own) as site:
        site.worker("a", "solo", "--without-mingle")
        site.app.control.revoke("task")
        assert chord([site.task("echo").s(1)] * 2, site.task("total").s())().get(WAIT) == 2
    used = {ns for request in proxy.requests for ns in re.findall(rb'"ns": ?"(.*?)"', request.body)}
    assert used == {f"{name}.celery".encode()}


@pytest.mark.parametrize("rest", ["", "Shop", "a&namespace=b", f"a;laneway://{B}?namespace=b"])
def test_a_wrong_namespace_is_refused(rest):
    app = make_app(f"laneway://{A}?namespace={rest}")
    for use in (lambda: app.connection().transport, lambda: app.backend):
        with pytest.raises(ImproperlyConfigured, match="namespace"):
            use()


@pytest.mark.parametrize("second", [f";laneway://{B}", f"/shop;laneway://:secret@{B}/shop"])
def test_a_list_of_urls_warns_and_is_masked_in_a_report(second, caplog):
    _urls.warn_of_list.cache_clear()
    app = make_app(f"laneway://:secret@{A}{second}")
    assert "secret" not in app.bugreport() + app.backend.as_uri() + caplog.text
    assert "?nodes=" in caplog.text


@pytest.mark.parametrize("setting", ["broker_use_ssl", "redis_backend_use_ssl"])
def test_a_backend_without_the_tls_that_a_setting_asks_for_is_refused(proxy, tmp_path, setting):
    settings = {setting: {"ssl_cert_reqs": 2}}
    with Site(proxy.url, tmp_path, token="secret", **settings) as site:
        with pytest.raises(ImproperlyConfigured, match=setting):
            site.task("echo").delay(1)
        assert site.worker("a", "solo", waits=False).wait(WAIT) != 0
        assert f"{setting} asks for TLS" in site.log("a")
    assert not proxy.requests
    assert make_app(f"laneways://:secret@{A}", **settings).backend._address.urls == (f"https://{A}",)


def test_broker_use_ssl_binds_only_a_backend_with_the_brokers_node_or_token():
    def app(broker):
        return make_app(f"laneway://:secret@{A}", broker_url=broker, broker_use_ssl=True)

    for broker in (f"amqp://{B}", f"laneway://:other@{B}"):
        assert app(broker).backend._address.urls == (A,)
    for broker in (f"laneway://:secret@{B}", [f"laneway://:other@{A}"]):
        assert app(broker).connection().clone().transport.address.needs_tls
        with pytest.raises(ImproperlyConfigured, match="TLS"):
            _ = app(broker).backend
