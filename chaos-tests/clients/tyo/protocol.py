"""Routing, realms and bad input on three nodes that use settings.json."""

import base64
import hmac
import json
import time
from contextlib import suppress
from http.client import HTTPConnection
from typing import Any

from polling import PollingSocket
from tyo_socket import MANAGE, Socket, connect, ports, signed, until

A, B, C = ports()


def producer(name: str) -> Socket:
    socket = Socket(A).register(name)
    # Its own subscriber's node must know it before that subscribes.
    probe = Socket(B).subscribe(f"{name}-probe", name, "probe")

    def arrives() -> bool:
        socket.produce(name, 1, "probe")
        return not probe.inbox(f"CONSUME-{name}-probe").empty()

    until(arrives)
    return socket


def get(path: str, token: str = "test-admin") -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", B, timeout=30)
    connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    return response.status, response.read().decode()


def groups_topics_and_broadcasts() -> None:
    source = producer("fleet")
    members = [Socket(port).subscribe(f"m{port}", "fleet", "a/+", mode="topic", group="g") for port in (A, B)]
    everything = Socket(B).subscribe("all", "fleet", "TM-ALL", scope="all")
    source.await_subscribers(f"m{A}", f"m{B}", "all")
    for number in range(4):
        source.produce("fleet", number, "A/b")
    source.produce("fleet", 8, method="broadcast", broadcast="group", group="g")
    assert [[m.take("CONSUME-fleet-a/+")["message"] for _ in range(3)] for m in members] == [[0, 2, 8], [1, 3, 8]]
    source.produce("fleet", 9, method="broadcast")
    assert [everything.take("CONSUME-fleet-TM-ALL")["message"] for _ in range(5)] == [0, 1, 2, 3, 9]


def guaranteed_messages_and_unsubscribe() -> None:
    source = producer("sure")
    Socket(B).subscribe("away", "sure").connection.send("41")
    assert source.take("DISCONNECT-me")["consumer"] == "away"
    source.produce("sure", "dropped")
    source.produce("sure", "expired", guaranteed=True, ttl=0)
    source.produce("sure", "kept", guaranteed=True)
    back = Socket(A).subscribe("away", "sure")
    assert back.take("CONSUME-sure-e")["message"] == "kept"
    back.confirm("UNSUBSCRIBE", "sure-e")
    source.produce("sure", "unwanted", guaranteed=True)
    back.subscribe("away", "sure", durable=True)
    source.produce("sure", "new")
    assert back.take("CONSUME-sure-e")["message"] == "new"


def bad_input() -> None:
    owner, bad = Socket(B).subscribe("owner", "bad", ack=True), Socket(B)
    bad.confirm("AUTHENTICATION", {"role": "both"})
    for index, data in enumerate(['{"from":"bad","event":"e","message":["\ud83d', '\ude00",' + "9" * 30 + "]}"]):
        bad.confirm("PRODUCE_CHUNK", {"transferId": "t", "index": index, "total": 2, "data": data})
    delivery = owner.take("CONSUME-bad-e")
    assert delivery["message"] == ["\U0001f600", 10**30 - 1]
    cases: list[tuple[str, Any, int]] = [
        ("NOPE", {}, 400),
        ("PRODUCE", [1], 400),
        ("PRODUCE", {"event": 7}, 400),
        ("PRODUCE", {"event": "e", "message": "x" * (15 << 20)}, 413),
        ("PRODUCE_CHUNK", {"transferId": "t", "index": 0, "total": 10**9, "data": ""}, 400),
        ("CONSUMER", {"name": 7}, -1),
        ("SUBSCRIBE", {"event": "e", "ack_timeout": 1e300}, 400),
        ("SUBSCRIBE", {"event": "e", "retry": {"max_attempts": 0}}, 400),
        ("SUBSCRIBE", {"event": "e", "retry": {"delay": -1}}, 400),
        ("ACK", "{", 400),
        ("ACK", {"msgId": "none"}, 404),
        ("ACK", delivery, 403),
        (MANAGE, {"body": {}}, 401),
        (MANAGE, signed("acme-manager", command="dlq_list", realm="org:acme"), 401),
        (MANAGE, signed(age=400, command="stats"), 401),
        (MANAGE, signed(command="dlq_replay", msg_id="none"), 404),
    ]
    for event, payload, code in cases:
        assert (response := bad.call(event, payload)).get("code") == code, (event, code, response)
    with suppress(OSError):
        bad.connection.sock.sendall(b"\x81\xff" + (1 << 30).to_bytes(8, "big") + bytes(4))
    bad.take("closed")
    duplicate = Socket(C)
    assert duplicate.call("CONSUMER", {"name": "owner"})["code"] == -3
    duplicate.take("closed")
    owner.confirm("ACK", json.dumps(delivery))
    command = signed(command="stats")
    owner.confirm(MANAGE, command)
    assert "already used" in Socket(C).call(MANAGE, command)["message"]


def jwt(realm: str, lifetime: int = 600) -> str:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"realm": realm, "role": "both", "exp": int(time.time()) + lifetime}
    text = encode(b'{"alg":"HS256"}') + b"." + encode(json.dumps(claims).encode())
    return (text + b"." + encode(hmac.digest(b"acme-manager", text, "sha256"))).decode()


def realms() -> None:
    inside, source = Socket(B), Socket(A)
    for token in ("wrong", jwt("*"), jwt("org:acme", -60)):
        assert inside.call("AUTHENTICATION", {"token": token})["code"] == 401
    for realm, role, code in (("*", "consumer", 401), ("org:acme", "consumer", 401), ("org:acme", "producer", 403)):
        assert inside.call("AUTHENTICATION", {"realm": realm, "role": role})["code"] == code
        assert inside.call("CONSUMER", {"name": "twin"})["code"] == 401
    Socket(C).confirm("AUTHENTICATION", {"token": jwt("org:acme")})
    inside.confirm("AUTHENTICATION", {"realm": "org:acme", "role": "consumer", "key": "acme-key"})
    source.confirm("AUTHENTICATION", {"token": "acme-producer"})
    assert inside.call("PRODUCE", {"event": "e"})["code"] == 403
    inside.subscribe("twin", "shop", ack=True, ack_timeout="10ms", retry={"max_attempts": 1})
    outside = Socket(B).subscribe("twin", "shop", durable=True)
    source.produce("shop", "private")
    Socket(A).produce("shop", "public")
    assert [socket.take("CONSUME-shop-e")["message"] for socket in (inside, outside)] == ["private", "public"]
    [entry] = until(lambda: json.loads(get("/api/realms/org%3Aacme/dlq")[1])["entries"])
    assert outside.call(MANAGE, signed(command="dlq_replay", realm="default", msg_id=entry["id"]))["code"] == 404
    assert 'tyo_mq_messages_dlq_total{realm="org:acme"} 1\n' in get("/api/metrics")[1]
    assert [get(path, "acme-producer")[0] for path in ("/health", "/api/stats", "/other")] == [200, 401, 403]


def enrolment() -> None:
    admin, newcomer = Socket(A), Socket(B)
    added = admin.confirm(MANAGE, signed(command="add_realm", realm="new", manager_key="secret-manager"))
    assert "secret-manager" not in json.dumps(added) and "test-admin" not in json.dumps(added)
    keyed = admin.confirm(MANAGE, signed("secret-manager", command="set_realm_key", realm="new", key="k"))
    assert list(keyed["settings"]["realms"]) == ["new"]
    assert Socket(C).call("AUTHENTICATION", {"realm": "new", "role": "consumer"})["code"] == 401
    newcomer.confirm("AUTHORIZATION_REQUEST", {"realm": "new", "role": "both", "client_id": "c", "client_token": "t"})
    pending = admin.confirm("AUTHORIZATION_NEXT", signed("secret-manager", "AUTHORIZATION_NEXT", realm="new"))
    for key, accepted in (("acme-manager", False), ("secret-manager", True)):
        decision = signed(key, "AUTHORIZATION_DECIDE", request_id=pending["request"]["request_id"], approved=True)
        assert admin.call("AUTHORIZATION_DECIDE", decision)["ok"] == accepted
        assert Socket(C).call("AUTHENTICATION", {"token": "t"})["ok"] == accepted
    assert newcomer.take("AUTHORIZATION_APPROVED")["realm"] == "new"
    for token in ("t", "acme-producer"):
        admin.confirm(MANAGE, signed(command="revoke_token", token=token))
        assert Socket(C).call("AUTHENTICATION", {"token": token})["code"] == 401
    for enabled in (False, True):
        admin.confirm(MANAGE, signed(command="set_global_auth", enabled=enabled))
        assert Socket(C).call("AUTHENTICATION", {"token": "t"})["ok"] != enabled


def slow_client() -> None:
    source, slow = Socket(A).register("flood"), connect(A)
    subscriptions: list[dict[str, Any]] = [{"event": "kept", "ack": True}]
    subscriptions += [{"event": "e", "id": str(n)} for n in range(100)]
    for options in subscriptions:
        slow.send("42" + json.dumps(["SUBSCRIBE", {"consumer": "slow", "producer": "flood", **options}]))
        source.await_subscribers("slow")
    source.produce("flood", "safe", "kept")
    for _ in range(5):
        source.produce("flood", "x" * 200_000)
    assert source.take("DISCONNECT-me")["consumer"] == "slow"
    assert Socket(B).subscribe("slow", "flood", "kept", ack=True).take("CONSUME-flood-kept")["message"] == "safe"


def stats(realm: str) -> Any:
    return json.loads(get("/api/stats")[1])["realms"][realm]


def polling_and_upgrade() -> None:
    source, client, before = Socket(A).register("up"), PollingSocket(B), stats("default")["queued"]
    client.send("420" + json.dumps(["SUBSCRIBE", {"consumer": "poll", "producer": "up", "event": "e", "durable": True}]))
    assert client.take("430") == [{"ok": True}]
    for step in ("polling", "upgrading", "websocket"):
        for size in (1, 100, 20_000):
            source.produce("up", step + "é" * size)
        if step == "upgrading":
            client.upgrade()
        for size in (1, 100, 20_000):
            assert client.take("42")[1]["message"] == step + "é" * size
        until(lambda: stats("default")["queued"] == before)


def replay_after_subscribing_anew() -> None:
    client = Socket(B).subscribe("anew", "anew", ack=True, ack_timeout="10ms", retry={"max_attempts": 1})
    Socket(A).produce("anew", "again")
    dead = client.take("CONSUME-anew-e")["msgId"]
    until(lambda: dead in get("/api/realms/default/dlq")[1])
    client.confirm("UNSUBSCRIBE", "anew-e")
    assert client.call(MANAGE, signed(command="dlq_replay", msg_id=dead))["code"] == 410
    client.subscribe("anew", "anew", ack=True).confirm(MANAGE, signed(command="dlq_replay", msg_id=dead))
    assert client.take("CONSUME-anew-e")["message"] == "again"


def rejected_socket_stays_outside_when_authentication_is_turned_off() -> None:
    client = Socket(A)
    assert client.call("AUTHENTICATION", {"realm": "*", "role": "consumer"})["code"] == 401
    client.confirm(MANAGE, signed(command="set_global_auth", enabled=False))
    client.register("outsider").confirm("AUTHENTICATION", {})
    client.confirm(MANAGE, signed(command="set_global_auth", enabled=True))
    assert client.take("AUTH_OK")["realm"] == "default"


def rename_and_remove_realm() -> None:
    admin, old, early, member = Socket(A), Socket(B), Socket(C), Socket(C)

    def rename(source: str, target: str) -> Any:
        body: dict[str, Any] = {"command": "rename_realm", "from": source, "to": target}
        return admin.call(MANAGE, signed(**body)).get("code")

    old.confirm("AUTHENTICATION", {"token": "mover"})
    early.confirm("AUTHENTICATION", {"realm": "after", "role": "consumer"})
    assert [rename("before", "*"), rename("none", "after"), rename("before", "org:acme")] == [400, 404, 409]
    assert rename("before", "after") is None
    assert old.take("closed") and early.take("closed")
    assert Socket(B).call("AUTHENTICATION", {"realm": "after", "role": "consumer"})["code"] == 401
    member.confirm("AUTHENTICATION", {"token": "mover"})
    member.subscribe("dead", "p", ack=True, ack_timeout="10ms", retry={"max_attempts": 1})
    member.subscribe("held", "p", ack=True).produce("p", 1)
    until(lambda: stats("after")["dlq"] == stats("after")["queued"] == 1)
    assert rename("after", "later") == 409
    others = stats("default")["queued"]
    removed = admin.confirm(MANAGE, signed(command="remove_realm", realm="after"))
    assert removed["removed_tokens"] == 1 and not {"before", "after"} & set(removed["settings"]["realms"])
    member.take("closed")
    assert Socket(B).call("AUTHENTICATION", {"token": "mover"})["code"] == 401
    admin.confirm(MANAGE, signed(command="add_realm", realm="after", required=False))
    fresh = Socket(B)
    fresh.confirm("AUTHENTICATION", {"realm": "after"})
    fresh.produce("p", 2)
    assert (stats("after")["dlq"], stats("after")["queued"], stats("default")["queued"]) == (0, 0, others)


for check in (
    groups_topics_and_broadcasts,
    guaranteed_messages_and_unsubscribe,
    bad_input,
    realms,
    enrolment,
    slow_client,
    polling_and_upgrade,
    replay_after_subscribing_anew,
    rejected_socket_stays_outside_when_authentication_is_turned_off,
    rename_and_remove_realm,
):
    check()
    print("ok", check.__name__, flush=True)
