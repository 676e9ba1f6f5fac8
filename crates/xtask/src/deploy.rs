//! Checks `cluster-config/`: lints and renders its files, and runs the result as processes.

mod buildah;
mod compose;
mod helm;
mod image;
mod kubernetes;
mod monitoring;
pub(crate) mod prometheus;
mod sandbox;
mod standby;
mod unit;

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use laneway_rig::wait_for;
use serde_json::Value;

use self::sandbox::{Container, Sandbox};
use crate::broker::scratch;
use crate::repo::{self, say};

const WAIT_MAX: Duration = Duration::from_secs(120);

#[derive(Args, Debug)]
pub(crate) struct DeployArgs {
    /// Also install the chart on a Kubernetes control plane. Needs etcd, kube-apiserver,
    /// kube-controller-manager, kubectl and openssl.
    #[arg(long)]
    kubernetes: bool,
    /// Also build and run the Dockerfile. Needs root, buildah and debootstrap.
    #[arg(long)]
    image: bool,
}

pub(crate) fn check(args: &DeployArgs) -> Result<()> {
    output(&mut repo::command("actionlint")).context("the GitHub workflows")?;
    let dir = scratch("deploy")?;
    let image = image::read()?;
    let mut deployments = vec![
        ("image", vec![image.clone()]),
        ("compose", compose::render(&image)?),
        (
            "helm-plain",
            helm::render(&image, "nodes=1,tls.enabled=false,keys.apiKeys=false")?,
        ),
        ("helm", helm::render(&image, "tyo.enabled=true")?),
    ];
    helm::lint("maintenance=true,onePerHost=false,tls.existingSecret=a,keys.existingSecret=b")?;
    helm::check_names()?;
    helm::check_outbox()?;
    helm::check_pod_monitor()?;
    helm::check_service_account()?;
    helm::check_as_dependency(&dir)?;
    helm::check_memory_limit()?;
    monitoring::lint(&dir)?;
    if args.kubernetes {
        let pods =
            kubernetes::check(&image, &dir.join("control-plane")).context("the chart on Kubernetes")?;
        say("kubernetes: installed, upgraded, rolled back and resized the chart");
        deployments.push(("kubernetes", pods));
    }
    if args.image {
        buildah::check(&dir.join("buildah")).context("the image")?;
        say("buildah: built the image, and its user kept a message through a restart");
    }
    let binary = repo::release_binary()?;
    unit::check(&binary, &dir.join("unit")).context("the systemd unit")?;
    say("unit: started a node from `laneway init` in its state directory, and reloaded it");
    standby::check(&binary, &dir.join("standby"), &image).context("the chart's standby")?;
    say("standby: followed the chart's archive, and kept a message through a hand-over");
    let mut metrics = String::new();
    for (name, containers) in deployments {
        let dir = dir.join(name);
        let ran = Sandbox::new(&binary, &dir, containers).and_then(exercise);
        metrics += &ran.with_context(|| format!("{name}, whose logs are in {}", dir.display()))?;
        say(format_args!(
            "{name}: passed its probes, and kept a message through backup and restore"
        ));
    }
    monitoring::check_names(&metrics)?;
    Ok(fs::remove_dir_all(dir)?)
}

/// Does what an operator would. Returns the metrics.
fn exercise(mut sandbox: Sandbox) -> Result<String> {
    sandbox.start()?;
    if sandbox
        .first()
        .env
        .get("LANEWAY_HTTP_API_KEYS")
        .is_some_and(|on| on == "true")
    {
        let file = &sandbox.first().env["LANEWAY_MASTER_KEY_FILE"];
        let create = [
            "ctl",
            "--master-key-file",
            file,
            "keys",
            "create",
            "ops",
            "--role",
            "admin",
        ];
        let token = sandbox.exec(&create)?;
        sandbox.set_token(token.trim());
    }
    sandbox.request("/v1/queues", Some(r#"{"name":"jobs"}"#))?;
    sandbox.request(
        "/api/v1/push",
        Some(r#"{"items":[{"queue":"orders","payload":"kept"}]}"#),
    )?;
    let backup = format!("{}.backup", sandbox.first().env["LANEWAY_DATA_DIR"]);
    sandbox.exec(&["ctl", "backup", "create", &backup])?;
    sandbox.stop_and_wipe()?;
    sandbox.exec(&["restore", &backup])?;
    sandbox.start()?;
    let popped = sandbox.request("/api/v1/pop/queue/orders?wait=true&leaseSeconds=5", None)?;
    ensure!(popped.contains("kept"), "the message is lost: {popped}");
    Ok(sandbox.request("/metrics/prometheus", None)? + &sandbox.request("/metrics/detailed", None)?)
}

/// Runs a program to its end and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .with_context(|| format!("cannot start {program}; see docs/deployment.md"))?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success(),
        "{program}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(text)
}

fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    // One more attempt after the deadline gives the error.
    wait_for(WAIT_MAX, || attempt().ok()).map_or_else(attempt, Ok)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// A string without its quotes, or any other value as JSON.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
