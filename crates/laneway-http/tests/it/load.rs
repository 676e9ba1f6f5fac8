//! The load of partitions, and who sees the names of hot queues and lanes.

use laneway_node::access::{KeySpec, Principal};
use laneway_node::test_util::{advance, eventually};

use crate::broker::Broker;

async fn token(broker: &Broker, project: &str, role: &str) -> String {
    let spec = KeySpec {
        name: role.into(),
        project: project.into(),
        roles: vec![role.into()],
        queues: None,
    };
    let admin = Principal::anonymous();
    broker
        .node
        .access()
        .create_key(&admin, spec, None)
        .await
        .unwrap()
        .1
}

/// A POST if there is a body.
async fn call(broker: &Broker, token: &str, target: &str, body: &str, status: u16) -> String {
    let method = if body.is_empty() { "GET" } else { "POST" };
    let mut client = broker.client().await;
    let header = format!("authorization: Bearer {token}\r\n");
    client.send_with(method, target, &header, body).await;
    client.answer(method).await.expect(status).body
}

#[tokio::test(start_paused = true)]
async fn hot_lanes_are_named_as_text_and_only_to_keys_that_may_list_them() {
    const LOAD: &str = "/api/v1/cluster/load";
    let (broker, node) = &Broker::start_with_api_keys().await;
    let ours = token(broker, "default", "operator").await;
    let theirs = token(broker, "other", "operator").await;
    let monitor = token(broker, "default", "cluster.monitor").await;
    for key in [&ours, &theirs] {
        call(broker, key, "/v1/queues", r#"{"name":"q","type":"fifo"}"#, 201).await;
    }
    eventually(async || {
        for (key, group) in [(&ours, "<hot>"), (&theirs, "secret")] {
            let id = node
                .partition_work()
                .iter()
                .map(|(_, work)| work.commands)
                .sum::<u64>();
            let send = format!(r#"{{"messages":[{{"body":"x","groupId":"{group}","dedupId":"{id}"}}]}}"#);
            call(broker, key, "/v1/queues/q/messages", &send, 201).await;
        }
        advance(1_100).await;
        let measured = format!("{:?}", node.load().await);
        (measured.contains("<hot>") && measured.contains("secret")).then_some(())
    })
    .await;

    let load = call(broker, &ours, LOAD, "", 200).await;
    assert!(
        load.contains(r#""queue":"q","lane":"<hot>""#) && !load.contains("secret"),
        "{load}"
    );
    let page = call(broker, &ours, "/console/views/cluster", "", 200).await;
    assert!(page.contains("&lt;hot&gt;"), "{page}");
    assert!(!call(broker, &monitor, LOAD, "", 200).await.contains("queue"));
    call(broker, &theirs, LOAD, "", 403).await;
}

#[tokio::test(start_paused = true)]
async fn bad_changes_of_leaders_change_nothing() {
    let broker = Broker::start().await;
    let before = broker.node.leader_overrides();
    for (body, status) in [
        (r#"{"action":"pin"}"#, 400),
        (r#"{"action":"pin","node":1,"partiton":"0"}"#, 400),
        (r#"{"action":"pin","node":2}"#, 409),
        (r#"{"action":"unpin","partition":"99"}"#, 404),
        (r#"{"action":"balance","balanceAbove":5,"partition":"0"}"#, 400),
    ] {
        broker
            .request("POST", "/admin/v1/cluster/leaders", body)
            .await
            .expect(status);
    }
    assert_eq!(broker.node.leader_overrides(), before);
}
