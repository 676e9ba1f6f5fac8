//! The published SQS and SNS clients against three nodes, with a kill.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{run_and_kill, script_of};
use crate::broker::Cluster;
use crate::repo::{self, command, run};

const PYTHON_PACKAGES: [&str; 5] = [
    "boto3==1.45.8",
    "botocore==1.45.8",
    "celery==5.7.0",
    "kombu==5.7.0",
    "pycurl==7.49.1",
];

/// From before SQS moved to the JSON protocol.
const QUERY_PACKAGES: [&str; 2] = ["boto3==1.28.57", "botocore==1.31.57"];

const NPM_PACKAGES: [&str; 4] = [
    "@aws-sdk/client-sns@3.1183.0",
    "@aws-sdk/client-sqs@3.1193.0",
    "@aws-sdk/client-sts@3.1183.0",
    "sqs-consumer@14.2.8",
];

pub(super) fn run_all(python: &Path, binary: &Path) -> Result<()> {
    let folder = repo::target_dir().join("xtask/sqs");
    let old_boto3 = folder.join("query");
    let pip = [
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-compile",
        "--no-warn-conflicts",
    ];
    run(command(python).args(pip).args(PYTHON_PACKAGES))?;
    run(command(python)
        .args(pip)
        .args(QUERY_PACKAGES)
        .args(["--upgrade", "--target"])
        .arg(&old_boto3))?;
    run(command("npm")
        .args(["install", "--no-audit", "--no-fund", "--prefix"])
        .arg(&folder)
        .args(NPM_PACKAGES))?;

    let mut cluster = Cluster::start("sqs-clients", binary, 3)?;
    let scripts = repo::root().join("chaos-tests/clients/sqs");
    let [mut json, mut query, celery, topics] = [
        "boto3_client.py",
        "boto3_client.py",
        "celery_worker.py",
        "boto3_topics.py",
    ]
    .map(|name| isolated(script_of(python, &scripts.join(name)), &cluster));
    json.arg("json");
    query.arg("query").env("PYTHONPATH", old_boto3);
    let [consumer, sns] = ["sqs_consumer.mjs", "sns_client.mjs"].map(|name| {
        let mut node = isolated(command("node"), &cluster);
        node.arg(scripts.join(name))
            .env("NODE_PATH", folder.join("node_modules"));
        node
    });
    for mut script in [json, query, consumer, sns, topics, celery] {
        script.env("PYTHONPYCACHEPREFIX", folder.join("bytecode"));
        run_and_kill(&mut script, &mut cluster)
            .with_context(|| format!("log of the nodes:\n{}", cluster.log()))?;
    }
    Ok(())
}

/// Keeps an SDK away from Amazon, the instance metadata service, proxies and the developer's own credentials.
fn isolated(mut script: Command, cluster: &Cluster) -> Command {
    script
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "LD_LIBRARY_PATH"))
        .envs([
            ("LANEWAY_URLS", &*cluster.urls().join(",")),
            ("AWS_ENDPOINT_URL", cluster.urls()[0]),
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
            ("AWS_REGION", "us-east-1"),
            ("AWS_DEFAULT_REGION", "us-east-1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ]);
    script
}
