//! The chart's archive and standby: one release hands over to another.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::sandbox::Sandbox;
use super::{Container, helm};
use crate::repo;

const MASTER_KEY: &str = "LANEWAY_MASTER_KEY_FILE";

pub(super) fn check(binary: &Path, dir: &Path, image: &Container) -> Result<()> {
    check_values(image)?;
    let bucket = dir.join("bucket");
    std::fs::create_dir_all(&bucket)?;
    let values = format!(
        "nodes=1,archive.url=file://{},archive.interval=1s,archive.keySecret=archive",
        bucket.display()
    );
    let site = |name: &str, more: &str| {
        Sandbox::new(binary, &dir.join(name), pods(image, &format!("{values},{more}"))?)
    };
    let (mut old, mut new) = (site("old", "standby=false")?, site("new", "standby=true")?);
    old.start()?;
    new.spawn()?;
    let token = ctl(&old, "keys create ops --role admin")?;
    old.set_token(token.trim());
    let push = r#"{"items":[{"queue":"orders","payload":"kept"}]}"#;
    old.request("/api/v1/push", Some(push))?;
    ctl(&new, "standby status")?;
    ctl(&old, "archive hand-over")?;
    ctl(&new, "standby promote")?;
    new.wait_for_probes()?;
    new.set_token(token.trim());
    let popped = new.request("/api/v1/pop/queue/orders?wait=true&leaseSeconds=5", None)?;
    ensure!(popped.contains("kept"), "the message is lost: {popped}");
    Ok(())
}

/// Every value must reach a real setting, and a standby must be one pod with the other site's keys.
fn check_values(image: &Container) -> Result<()> {
    ensure!(
        helm::template("laneway", "standby=true,archive.url=s3://b/p").is_err(),
        "the chart renders a standby with keys of its own"
    );
    let values = "standby=true,archive.url=s3://b/p,archive.endpoint=https://s3.example.com,archive.region=r,\
                  archive.interval=1s,archive.baseEvery=1h,archive.retain=1d,archive.credentialsSecret=archive,\
                  archive.keySecret=archive,archive.caSecret=archive";
    let [pod] = <[Container; 1]>::try_from(pods(image, values)?)
        .ok()
        .context("a standby must be one pod")?;
    let reference = repo::read(Path::new("docs/configuration.md"))?;
    let table = reference
        .split("\n## ")
        .find(|section| section.starts_with("Node file: `[archive]`"));
    let table = table.context("the reference lacks the archive's settings")?;
    let variables = pod
        .env
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("LANEWAY_ARCHIVE_")?.to_lowercase(), value)));
    ensure!(
        variables.clone().count() == 9,
        "the chart drops a value of the archive"
    );
    for (setting, value) in variables {
        ensure!(
            table.contains(&format!("| `{setting}` |")),
            "archive.{setting} is no setting"
        );
        ensure!(
            !setting.ends_with("_file") || pod.files.contains_key(value),
            "no secret has {value}"
        );
    }
    Ok(())
}

/// The pods, with the secrets that an operator would copy to both sites.
fn pods(image: &Container, values: &str) -> Result<Vec<Container>> {
    let values = format!("keys.existingSecret=keys,{values}");
    helm::lint(&values)?;
    let mut objects = helm::template("laneway", &values)?;
    objects.push(secret("keys", &["master.key", "encryption.key"]));
    objects.push(secret("archive", &["archive.key", "credentials", "ca.crt"]));
    helm::pods(image, &objects)
}

fn secret(name: &str, files: &[&str]) -> Value {
    let data: serde_json::Map<_, _> = (1..)
        .zip(files)
        .map(|(number, file)| {
            let key = format!("{number:02x}").repeat(32);
            ((*file).to_owned(), BASE64_STANDARD.encode(key).into())
        })
        .collect();
    json!({"kind": "Secret", "metadata": {"name": name}, "data": data})
}

/// Repeats the command until it succeeds.
fn ctl(site: &Sandbox, line: &str) -> Result<String> {
    let mut args = vec!["ctl", "--yes"];
    if !site.first().env.contains_key("LANEWAY_TOKEN") {
        args.extend(["--master-key-file", &site.first().env[MASTER_KEY]]);
    }
    args.extend(line.split(' '));
    site.exec(&args)
}
