//! The pods of the Helm chart.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

use super::sandbox::Probe;
use super::{Container, fields, items, output, text};
use crate::repo;

pub(super) const CHART: &str = "cluster-config/helm/laneway";
pub(super) const NAMESPACE: &str = "queues";
/// Helm accepts these as the names of releases, and Kubernetes would reject them as the names of services.
pub(super) const AWKWARD_RELEASES: [&str; 3] = [
    "shop.eu",
    "2nd-laneway",
    "9.aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa.aaaaaaa.a",
];
const POD_INDEX: &str = "metadata.labels['apps.kubernetes.io/pod-index']";
const POD_ZONE: &str = "metadata.labels['topology.kubernetes.io/zone']";

fn helm(args: &[&str], values: &str) -> Result<String> {
    let values = format!("image.repository=laneway,{values}");
    let common = [
        CHART,
        "--namespace",
        NAMESPACE,
        "--kube-version",
        "1.28.0",
        "--set",
        &values,
    ];
    output(repo::command("helm").args(args).args(common))
}

pub(super) fn lint(values: &str) -> Result<()> {
    helm(&["lint", "--strict"], values).map(drop)
}

pub(super) fn template(release: &str, values: &str) -> Result<Vec<Value>> {
    parse(&helm(&["template", release], values)?)
}

fn parse(yaml: &str) -> Result<Vec<Value>> {
    let documents = serde_norway::Deserializer::from_str(yaml);
    Ok(documents.map(Value::deserialize).collect::<Result<_, _>>()?)
}

/// Every object must be named by a DNS label (RFC 1035), whatever the release is called.
pub(super) fn check_names() -> Result<()> {
    for release in AWKWARD_RELEASES {
        for object in template(release, "nodes=3")? {
            let name = text(&object["metadata"]["name"]);
            ensure!(
                name.len() <= 63
                    && name.starts_with(|first: char| first.is_ascii_lowercase())
                    && !name.ends_with('-')
                    && !name.contains('.'),
                "the release {release} has an object named {name}"
            );
        }
    }
    Ok(())
}

/// The relay must reach the nodes' service, and must not be taken for a node or get a node's key.
pub(super) fn check_outbox() -> Result<()> {
    let values = "outbox.enabled=true,outbox.existingSecret=relay";
    lint(values)?;
    let objects = template("laneway", values)?;
    let pod = &find(&objects, "Deployment", "laneway-outbox")?["spec"]["template"];
    let mut selector = fields(&find(&objects, "Service", "laneway")?["spec"]["selector"]);
    ensure!(
        selector.any(|(key, value)| pod["metadata"]["labels"][key] != *value),
        "the nodes' service selects the relay"
    );
    let url = &named(&pod["spec"]["containers"][0]["env"], &"LANEWAY_URL".into())?["value"];
    ensure!(
        text(url) == format!("https://laneway.{NAMESPACE}.svc.cluster.local:6632"),
        "the relay sends to {url}"
    );
    let files = items(&pod["spec"]["volumes"][0]["secret"]["items"]).map(|item| text(&item["key"]));
    ensure!(
        files.eq(["ca.crt"]),
        "the relay must get the CA's certificate and no key"
    );
    Ok(())
}

/// A scrape without the key would lack every series that names a queue.
pub(super) fn check_pod_monitor() -> Result<()> {
    ensure!(
        template("laneway", "podMonitor.enabled=true").is_err(),
        "the chart accepts a monitor without a key"
    );
    let objects = template(
        "laneway",
        "podMonitor.enabled=true,podMonitor.tokenSecret=scraper,outbox.enabled=true,outbox.existingSecret=relay",
    )?;
    let scrapes = &find(&objects, "PodMonitor", "laneway")?["spec"]["podMetricsEndpoints"];
    let with_key =
        items(scrapes).filter(|scrape| scrape["authorization"]["credentials"]["name"] == "scraper");
    let paths = with_key.map(|scrape| text(&scrape["path"]));
    ensure!(
        paths.eq(["/metrics/prometheus", "/metrics/detailed"]),
        "both pages must be scraped with the key: {scrapes}"
    );
    ensure!(
        scrapes[1]["relabelings"][1]["replacement"] == format!("laneway.{NAMESPACE}.svc:6632"),
        "the queues must be scraped through the service, which outlasts any node"
    );
    let monitor = &find(&objects, "PodMonitor", "laneway-outbox")?["spec"];
    let relay = &find(&objects, "Deployment", "laneway-outbox")?["spec"];
    ensure!(
        monitor["selector"] == relay["selector"],
        "the relay is not scraped"
    );
    let ports = &relay["template"]["spec"]["containers"][0]["ports"];
    named(ports, &monitor["podMetricsEndpoints"][0]["port"])?;
    Ok(())
}

/// The nodes run under the chosen account, which the chart creates only on request.
pub(super) fn check_service_account() -> Result<()> {
    for (values, name, is_created) in [
        ("serviceAccount=null", None, false),
        ("serviceAccount.name=ours", Some("ours"), false),
        (
            "serviceAccount.create=true,serviceAccount.annotations.role=archiver",
            Some("laneway"),
            true,
        ),
    ] {
        lint(values)?;
        let objects = template("laneway", values)?;
        let pod = &find(&objects, "StatefulSet", "laneway")?["spec"]["template"]["spec"];
        let account = objects.iter().find(|object| object["kind"] == "ServiceAccount");
        let account = account.map(|account| &account["metadata"]);
        ensure!(
            pod["serviceAccountName"].as_str() == name
                && account.is_some() == is_created
                && account.is_none_or(|account| {
                    account["name"] == "laneway" && account["annotations"]["role"] == "archiver"
                }),
            "{values} gives the wrong service account"
        );
    }
    Ok(())
}

/// A parent chart can turn this one on, and give its pods the options that platforms require.
pub(super) fn check_as_dependency(scratch: &Path) -> Result<()> {
    let parent = scratch.join("parent");
    fs::create_dir_all(parent.join("charts"))?;
    std::os::unix::fs::symlink(repo::root().join(CHART), parent.join("charts/laneway"))?;
    let chart = json!({
        "apiVersion": "v2", "name": "shop", "version": "1.0.0",
        "dependencies": [{"name": "laneway", "version": ">0.0.0-0", "condition": "laneway.enabled"}],
    });
    let values = json!({"laneway": {
        "enabled": true, "outbox": {"enabled": true, "existingSecret": "relay"}, "image": {"repository": "laneway"},
        "podLabels": {"team": 7}, "priorityClassName": "high",
        "podSecurityContext": {"runAsUser": "", "fsGroup": 5}, "securityContext": {"readOnlyRootFilesystem": false},
    }});
    fs::write(parent.join("Chart.yaml"), chart.to_string())?;
    fs::write(parent.join("values.yaml"), values.to_string())?;
    let args = ["template", "--kube-version", "1.28.0", "shop"];
    let objects = parse(&output(repo::command("helm").args(args).arg(&parent))?)?;
    for (kind, name) in [
        ("StatefulSet", "shop-laneway"),
        ("Deployment", "shop-laneway-outbox"),
    ] {
        let pod = &find(&objects, kind, name)?["spec"]["template"];
        for (field, expected) in [
            ("/metadata/labels/team", Some(json!("7"))),
            ("/spec/priorityClassName", Some(json!("high"))),
            ("/spec/securityContext/runAsUser", None),
            ("/spec/securityContext/fsGroup", Some(json!(5))),
            ("/spec/securityContext/runAsNonRoot", Some(json!(true))),
            (
                "/spec/containers/0/securityContext/readOnlyRootFilesystem",
                Some(json!(false)),
            ),
        ] {
            ensure!(
                pod.pointer(field) == expected.as_ref(),
                "{name} has the wrong {field}: {pod}"
            );
        }
    }
    Ok(())
}

/// Only a cluster that is known to be new gets a limit that nobody asked for.
pub(super) fn check_memory_limit() -> Result<()> {
    for (values, expected) in [
        ("nodes=3", Some("2Gi")),
        ("resources.requests.memory=8Gi", Some("8Gi")),
        ("resources.limits.memory=3Gi", Some("3Gi")),
        ("keys.existingSecret=ours", None),
    ] {
        let objects = template("laneway", &format!("tls.enabled=false,{values}"))?;
        let pod = &find(&objects, "StatefulSet", "laneway")?["spec"]["template"]["spec"];
        let limit = &pod["containers"][0]["resources"]["limits"]["memory"];
        ensure!(
            limit.as_str() == expected,
            "{values} gives the memory limit {limit}"
        );
    }
    Ok(())
}

pub(super) fn render(image: &Container, values: &str) -> Result<Vec<Container>> {
    lint(values)?;
    pods(image, &template("laneway", values)?)
}

/// The pods of the release `laneway`, given all its objects.
pub(super) fn pods(image: &Container, objects: &[Value]) -> Result<Vec<Container>> {
    let set = &find(objects, "StatefulSet", "laneway")?["spec"];
    let service = text(&set["serviceName"]);
    let peers = &find(objects, "Service", &service)?["spec"];
    ensure!(
        peers["publishNotReadyAddresses"] == true,
        "the nodes could not find each other"
    );
    for selector in [
        &peers["selector"],
        &set["selector"]["matchLabels"],
        &find(objects, "Service", "laneway")?["spec"]["selector"],
        &find(objects, "PodDisruptionBudget", "laneway")?["spec"]["selector"]["matchLabels"],
    ] {
        let labels = &set["template"]["metadata"]["labels"];
        ensure!(
            selector.is_object() && fields(selector).all(|(key, value)| labels[key] == *value),
            "{selector} selects no pod"
        );
    }
    let first = set["ordinals"]["start"].as_u64().unwrap_or(0);
    (first..first + set["replicas"].as_u64().unwrap_or(1))
        .map(|index| {
            let host = format!("laneway-{index}.{service}.{NAMESPACE}.svc.cluster.local");
            pod(
                Container {
                    host,
                    env: image.env.clone(),
                    ..Container::default()
                },
                index,
                set,
                objects,
            )
        })
        .collect()
}

fn pod(mut container: Container, index: u64, set: &Value, objects: &[Value]) -> Result<Container> {
    let pod = &set["template"]["spec"];
    let spec = &pod["containers"][0];
    container.args = items(&spec["args"]).map(text).collect();
    container.ports = items(&spec["ports"])
        .map(|port| text(&port["containerPort"]))
        .collect();
    for variable in items(&spec["env"]) {
        let value = match variable["value"].as_str() {
            Some(value) => value.to_owned(),
            None if variable["valueFrom"]["fieldRef"]["fieldPath"] == POD_INDEX => index.to_string(),
            None if variable["valueFrom"]["fieldRef"]["fieldPath"] == POD_ZONE => zone(index),
            None => bail!("cannot resolve {variable}"),
        };
        container.env.insert(text(&variable["name"]), value);
    }
    ensure!(
        container.env.get("LANEWAY_ZONE") == Some(&zone(index)),
        "the chart sets no zone"
    );
    ensure!(
        spec["readinessProbe"]["httpGet"]["path"] == "/readyz/node",
        "one partition that is down would take every pod out of service"
    );
    ensure!(
        spec["lifecycle"]["preStop"]["exec"]["command"] == json!(["sleep", "5"]),
        "a node would stop while it still gets new connections"
    );
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let get = &spec[probe]["httpGet"];
        let port = &named(&spec["ports"], &get["port"])?["containerPort"];
        container.probes.push(Probe::Get(format!(
            "{}://localhost:{port}{}",
            text(&get["scheme"]),
            text(&get["path"])
        )));
    }
    for mount in items(&spec["volumeMounts"]) {
        let path = text(&mount["mountPath"]);
        if !items(&set["volumeClaimTemplates"]).any(|claim| claim["metadata"]["name"] == mount["name"]) {
            let secret = text(&named(&pod["volumes"], &mount["name"])?["secret"]["secretName"]);
            for (file, data) in fields(&find(objects, "Secret", &secret)?["data"]) {
                ensure!(file != "ca.key", "a node must not get the CA's key");
                container
                    .files
                    .insert(format!("{path}/{file}"), BASE64_STANDARD.decode(text(data))?);
            }
        }
        container.mounts.push(path);
    }
    Ok(container)
}

/// The first pod lacks the label, as on Kubernetes before 1.35.
fn zone(index: u64) -> String {
    match index {
        1 => String::new(),
        _ => format!("zone-{index}"),
    }
}

fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> Result<&'a Value> {
    let found = objects
        .iter()
        .find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
    found.with_context(|| format!("the chart has no {kind} {name}"))
}

fn named<'a>(list: &'a Value, name: &Value) -> Result<&'a Value> {
    items(list)
        .find(|item| item["name"] == *name)
        .with_context(|| format!("{name} is not in {list}"))
}
