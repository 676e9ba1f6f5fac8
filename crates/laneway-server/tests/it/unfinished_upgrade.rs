//! The signals that `laneway ctl cluster finalize` is due.

use laneway_node::FeatureLevel;

use crate::broker::{WAIT_MAX, eventually, ok_or_retry, retry_write};
use crate::deployed::{Deployed, block_on};

const COMMAND: &str = "laneway ctl cluster finalize";

async fn console_overview(cluster: &Deployed) -> String {
    let ca = reqwest::Certificate::from_pem(cluster.read("ca.crt").as_bytes()).unwrap();
    let client = reqwest::Client::builder().no_proxy().timeout(WAIT_MAX);
    let client = client.add_root_certificate(ca).build().unwrap();
    let request = client.get(cluster.url("https", 1) + "/console/views/overview");
    let response = request.bearer_auth(cluster.read("admin.token").trim()).send();
    response.await.unwrap().text().await.unwrap()
}

/// Whether `ctl cluster status`, `ctl overview` and the console each name the command. Both commands succeed.
fn signals(cluster: &Deployed) -> [bool; 3] {
    let ctl = |line| eventually(|| ok_or_retry(cluster.ctl(1, line), &["unavailable"]));
    let is_whole = |page: &String| page.contains("2 of 2 nodes up");
    let console = eventually(|| Some(block_on(console_overview(cluster))).filter(is_whole));
    [ctl("cluster status"), ctl("overview"), console].map(|text| text.contains(COMMAND))
}

#[test]
fn finalize_is_due_from_the_last_upgraded_node_until_it_has_run() {
    let capped = format!("feature_level_max = {}", FeatureLevel::FLOOR);
    let mut cluster = Deployed::init(2);
    let mut start = |nodes: &[u16], settings: &str, is_due| {
        for node in nodes {
            cluster.start(*node, settings, "");
        }
        cluster.wait_ready("https");
        if is_due {
            eventually(|| (signals(&cluster) == [true; 3]).then_some(()));
        } else {
            assert_eq!(signals(&cluster), [false; 3], "after the start of {nodes:?}");
        }
    };
    start(&[1, 2], &capped, false);
    start(&[1], "", false);
    start(&[2], "", true);

    retry_write(&[], || cluster.ctl(1, "cluster finalize"));
    eventually(|| (signals(&cluster) == [false; 3]).then_some(()));
}
