//! Installs, upgrades, rolls back and resizes the Helm chart on a real control plane.

mod control_plane;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::control_plane::ControlPlane;
use super::helm::{self, AWKWARD_RELEASES, CHART};
use super::{Container, items, output, text};
use crate::{release, repo};

const NODES: usize = 3;
const VALUES: &str = "image.repository=laneway,storage.className=expandable";
const MEMORY_LIMIT: &str = "/spec/template/spec/containers/0/resources/limits/memory";

/// Returns the pods as Kubernetes stores them after all these steps.
pub(super) fn check(image: &Container, dir: &Path) -> Result<Vec<Container>> {
    let cluster = ControlPlane::start(dir)?;
    create_volumes(&cluster, dir)?;
    let chart = repo::root().join(CHART);
    install(&cluster, "laneway", &release::source()?.join(CHART))?;
    cluster.wait_for_field("pvc", "/status/phase", &["Bound"; NODES])?;
    let (secrets, previous) = (
        cluster.field("secrets", "/data/master.key")?,
        pod_template(&cluster)?,
    );

    let limit = cluster.field("statefulsets", MEMORY_LIMIT)?;
    install(&cluster, "laneway", &chart)?;
    ensure!(
        cluster.field("statefulsets", MEMORY_LIMIT)? == limit,
        "the upgrade changed the nodes' memory"
    );
    ensure!(pod_template(&cluster)? != previous, "the upgrade changed no pod");
    output(cluster.command("helm").args(["rollback", "laneway"]))?;
    ensure!(
        pod_template(&cluster)? == previous,
        "the rollback did not restore the previous release's pods"
    );
    install(&cluster, "laneway", &chart)?;
    enlarge_volumes(&cluster, &chart)?;
    ensure!(
        !secrets.is_empty() && cluster.field("secrets", "/data/master.key")? == secrets,
        "an upgrade replaced the master key"
    );

    let objects = cluster.get("statefulsets,services,poddisruptionbudgets,secrets")?;
    for name in AWKWARD_RELEASES {
        install(&cluster, name, &chart)?;
    }
    let pending = vec!["Pending"; NODES * (1 + AWKWARD_RELEASES.len())];
    cluster.wait_for_field("pods", "/status/phase", &pending)?;
    check_new_release(&cluster, &chart)?;
    helm::pods(image, &objects)
}

/// Upgrades keep the CA, renew the certificate on request, and shrink the nodes only to an explicit limit.
fn check_new_release(cluster: &ControlPlane, chart: &Path) -> Result<()> {
    let upgrade = |values: &str| {
        let mut helm = cluster.command("helm");
        helm.args(["upgrade", "--install", "new"]).arg(chart);
        output(helm.args(["--set", VALUES, "--set", values]))
    };
    let files = |name: &str| cluster.field("secrets", &format!("/data/{name}"));
    upgrade("resources.requests.memory=3000Mi")?;
    let (authorities, certificates) = (files("ca.crt")?, files("tls.crt")?);
    upgrade("resources.requests.memory=4Gi")?;
    ensure!(
        files("tls.crt")? == certificates,
        "an upgrade replaced the certificate"
    );
    ensure!(
        upgrade("nodes=3").is_err_and(|error| error.to_string().contains("shrink from 4Gi to 2Gi")),
        "an upgrade without the earlier values was not rejected"
    );
    upgrade("resources.limits.memory=2Gi,tls.revision=2")?;
    ensure!(
        files("ca.crt")? == authorities && files("tls.crt")? != certificates,
        "tls.revision must renew the certificate under the same CA"
    );
    Ok(())
}

/// Installs or upgrades a release.
fn install(cluster: &ControlPlane, name: &str, chart: &Path) -> Result<String> {
    let mut helm = cluster.command("helm");
    helm.args(["upgrade", "--install", name]).arg(chart);
    output(helm.args(["--set", VALUES]))
}

fn pod_template(cluster: &ControlPlane) -> Result<Vec<String>> {
    cluster.field("statefulsets", "/spec/template")
}

/// Runs the commands that the chart prints when `storage.size` changes.
fn enlarge_volumes(cluster: &ControlPlane, chart: &Path) -> Result<()> {
    let pods = cluster.field("pods", "/metadata/uid")?;
    let mut upgrade = cluster.command("helm");
    upgrade.args(["upgrade", "laneway"]).arg(chart);
    upgrade.args(["--reuse-values", "--set", "storage.size=30Gi"]);
    let refusal = output(&mut upgrade).err();
    let refusal = refusal.context("the upgrade succeeded, but left the volumes as they were")?;
    for line in refusal.to_string().lines().map(str::trim) {
        if line.starts_with("kubectl ") {
            output(cluster.command("sh").args(["-c", line]))?;
        }
    }
    output(&mut upgrade)?;
    cluster.wait_for_field("pvc", "/spec/resources/requests/storage", &["30Gi"; NODES])?;
    cluster.wait_for_field("pods", "/metadata/ownerReferences/0/name", &["laneway"; NODES])?;
    // Without a kubelet no pod becomes ready, so the rolling update stops after the last pod.
    let first = cluster.field("pods", "/metadata/uid")?;
    ensure!(first.first() == pods.first(), "resizing replaced the pods");
    Ok(())
}

/// Only a claim that is bound, and whose class allows it, can be resized.
fn create_volumes(cluster: &ControlPlane, dir: &Path) -> Result<()> {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "expandable"},
        "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": true,
    });
    let volumes = (1..=NODES).map(|node| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("volume-{node}")},
            "spec": {
                "storageClassName": "expandable", "capacity": {"storage": "20Gi"},
                "accessModes": ["ReadWriteOnce"], "hostPath": {"path": dir.join(format!("volume-{node}"))},
            },
        })
    });
    volumes
        .chain([class])
        .try_for_each(|object| cluster.create(&object))
}

impl ControlPlane {
    fn get(&self, kinds: &str) -> Result<Vec<Value>> {
        let list: Value = serde_json::from_str(&self.kubectl(&["get", kinds, "-o", "json"])?)?;
        Ok(items(&list["items"]).cloned().collect())
    }

    /// The value at a JSON pointer, of each object that has it.
    fn field(&self, kind: &str, pointer: &str) -> Result<Vec<String>> {
        let objects = self.get(kind)?;
        Ok(objects
            .iter()
            .filter_map(|object| object.pointer(pointer))
            .map(text)
            .collect())
    }

    fn wait_for_field(&self, kind: &str, pointer: &str, expected: &[&str]) -> Result<()> {
        super::retry(|| {
            let found = self.field(kind, pointer)?;
            ensure!(
                found == expected,
                "{pointer} of the {kind} is {found:?}, not {expected:?}"
            );
            Ok(())
        })
    }
}
