//! Access that ends, and what a stranger can store.

use std::net::IpAddr;

use futures_util::future::join_all;
use jsonwebtoken::{EncodingKey, Header};

use super::*;
use crate::directory::Address;
use crate::ids::now_ms;

fn jwt(secret: &str, realm: &str, lifetime_seconds: u64) -> Value {
    let claims = json!({"realm": realm, "role": "both", "exp": now_ms() / 1000 + lifetime_seconds});
    let key = EncodingKey::from_secret(secret.as_bytes());
    json!({"token": jsonwebtoken::encode(&Header::default(), &claims, &key).unwrap()})
}

fn enrolment(realm: &str, client: &str, token: &str) -> Value {
    json!({"realm": realm, "client_id": client, "client_token": token})
}

#[track_caller]
fn expect_eviction(socket: &mut Socket, reason: &str) {
    assert_eq!(socket.take("AUTH_FAIL"), json!({"code": 401, "message": reason}));
    socket.expect_close();
}

#[test]
fn every_withdrawal_of_access_closes_its_sockets_and_no_others() {
    let server = Server::start(&json!({
        "enabled": true,
        "realms": {
            "keyed": {"key": "k"},
            "keyless": {},
            "open": {"required": false},
            "waived": {"require_acceptance": false},
            "managed": {"manager_key": "m"},
        },
        "tokens": [
            {"token": "gone", "realm": "keyed", "role": "both"},
            {"token": "kept", "realm": "keyed", "role": "both"},
        ],
    }));
    let mut bystander = server.login(&json!({"token": "kept"}));
    let consumer = |realm| json!({"realm": realm, "role": "consumer", "key": "k"});
    let set_key = |realm| json!({"command": "set_realm_key", "realm": realm, "key": "new"});
    for (credentials, command) in [
        (
            json!({"token": "gone"}),
            json!({"command": "revoke_token", "token": "gone"}),
        ),
        (consumer("keyed"), set_key("keyed")),
        (consumer("keyless"), set_key("keyless")),
        (
            json!({"realm": "open"}),
            json!({"command": "set_realm_auth", "realm": "open", "required": true}),
        ),
        (
            json!({"realm": "waived", "role": "producer"}),
            json!({"command": "set_realm_acceptance", "realm": "waived", "required": true}),
        ),
        (
            jwt("m", "managed", 600),
            json!({"command": "set_realm_manager_key", "realm": "managed", "manager_key": "new"}),
        ),
    ] {
        let mut socket = server.login(&credentials);
        server.manage(&command);
        expect_eviction(&mut socket, "Access was revoked");
    }
    server.manage(&json!({"command": "set_global_auth", "enabled": false}));
    let mut anonymous = server.login(&json!({}));
    server.manage(&json!({"command": "set_global_auth", "enabled": true}));
    expect_eviction(&mut anonymous, "Access was revoked");
    bystander.confirm("PRODUCE", &message("a", 0));

    server.manage(&json!({"command": "remove_realm", "realm": "keyed"}));
    assert_eq!(
        bystander.take("AUTH_FAIL")["message"],
        "The realm was removed or renamed"
    );
    bystander.take(socket::DISCONNECT);
}

#[test]
fn expired_jwt_closes_its_socket_and_counts_no_attempt() {
    let server = Server::start(&json!({"enabled": true, "jwt_secret": "s"}));
    let mut lasting = server.login(&jwt("s", "unlisted", 600));
    let mut socket = server.login(&jwt("s", "unlisted", 200));
    socket.confirm("SUBSCRIBE", &subscription("a", 3));
    lasting.confirm("PRODUCE", &message("a", 0));
    socket.take("CONSUME");
    // The tokens of the other tests outlast this.
    crate::admission::SKIPPED_MS.store(200_000, std::sync::atomic::Ordering::Relaxed);
    expect_eviction(&mut socket, "The token has expired");
    eventually(|| server.broker.all_clients().len() == 1);
    lasting.confirm("SUBSCRIBE", &subscription("a", 3));
    assert_eq!(lasting.take("CONSUME")["delivery_attempt"], 1);
}

#[test]
fn unknown_realm_stores_nothing() {
    let server = Server::start(&json!({"enabled": true}));
    let mut stranger = server.login(&json!({"realm": "new", "role": "consumer"}));
    for socket in [&mut stranger, &mut server.connect()] {
        assert_eq!(socket.call("SUBSCRIBE", &subscription("a", 3))["code"], 403);
        assert_eq!(
            socket.call("AUTHORIZATION_REQUEST", &enrolment("new", "c", "t"))["code"],
            404
        );
    }
    assert_eq!((server.queue_count(), server.broker.store.ids().count()), (0, 0));
    assert!(
        server
            .broker
            .store
            .registry
            .entries(crate::store::ENROLMENTS)
            .is_empty()
    );

    let mut visitor = server.login(&json!({"realm": "other", "role": "consumer"}));
    visitor.confirm("SUBSCRIBE", &json!({"consumer": "c", "event": "a"}));
    drop(visitor);
    eventually(|| server.broker.directory().realm("other").routes().count() == 0);

    server.manage(&json!({"command": "add_realm", "realm": "new"}));
    stranger.confirm("SUBSCRIBE", &subscription("a", 3));
    stranger.confirm("AUTHORIZATION_REQUEST", &enrolment("new", "c", "t"));
    assert_eq!(server.queue_count(), 1);
}

#[test]
fn subscriptions_leave_half_of_the_queues_to_the_projects() {
    let auth = json!({"enabled": true, "realms": {"open": {}}});
    let server = Server::start_with(&auth, |node| node.limits.queues_max = 6);
    let node = &server.broker.node;
    eventually(|| node.feature_level() == node.feature_level_max());
    let mut stranger = server.login(&json!({"realm": "open", "role": "consumer"}));
    for event in ["a", "b", "c"] {
        stranger.confirm("SUBSCRIBE", &subscription(event, 3));
    }
    assert_eq!(stranger.call("SUBSCRIBE", &subscription("d", 3))["code"], 429);
    assert_eq!(server.queue_count(), 3);
}

#[test]
fn flood_of_enrolments_displaces_only_itself() {
    let server = Server::start(&json!({"enabled": true, "realms": {"a": {}, "b": {}}}));
    // The addresses are only labels here: nothing connects to them.
    let request = |ip: u8, socket: String, realm: &str, client: String| {
        let (broker, payload) = (&server.broker, enrolment(realm, &client, "t").to_string());
        async move {
            let address = Address { node: 1, socket };
            let result = broker
                .request_enrolment(&payload, &address, IpAddr::from([127, 0, 0, ip]))
                .await;
            result.map_err(|error| error.code).map(drop)
        }
    };
    server.runtime.block_on(async {
        request(2, "early".into(), "a", "other-address".into())
            .await
            .unwrap();
        request(1, "early".into(), "b", "other-realm".into())
            .await
            .unwrap();
        request(1, "early".into(), "a", "other-socket".into())
            .await
            .unwrap();
        for numbers in Vec::from_iter(3..1_000).chunks(100) {
            let flood = numbers
                .iter()
                .map(|number| request(1, "flood".into(), "a", format!("flood-{number}")));
            assert!(join_all(flood).await.iter().all(Result::is_ok));
        }
        assert_eq!(
            request(1, "flood".into(), "a", "flood-more".into()).await,
            Err(429)
        );
        for number in 0..5 {
            request(1, format!("late-{number}"), "a", format!("late-{number}"))
                .await
                .unwrap();
        }
    });
    let entries = server.broker.store.registry.entries(crate::store::ENROLMENTS);
    let floods = |(_, entry): &&(u128, laneway_node::registry::Entry)| {
        String::from_utf8_lossy(&entry.value).contains("flood-")
    };
    assert_eq!(
        (entries.len(), entries.iter().filter(floods).count()),
        (1_000, 992)
    );
}
