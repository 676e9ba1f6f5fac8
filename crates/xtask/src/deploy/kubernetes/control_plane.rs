//! etcd, the API server and the controllers, on loopback. There is no kubelet, so pods are created but never
//! start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use laneway_rig::{Process, free_port};
use serde_json::{Value, json};

use crate::deploy::helm::NAMESPACE;
use crate::deploy::{output, retry};

/// Dropping it kills the processes.
pub(super) struct ControlPlane {
    dir: PathBuf,
    processes: Vec<Process>,
}

impl ControlPlane {
    pub(super) fn start(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let mut cluster = Self {
            dir: dir.to_owned(),
            processes: Vec::new(),
        };
        let (etcd, peer, port) = (free_port()?, free_port()?, free_port()?);
        cluster.write_credentials(port)?;
        let (etcd, peer) = (
            format!("http://127.0.0.1:{etcd}"),
            format!("http://127.0.0.1:{peer}"),
        );
        cluster.spawn(&format!(
            "etcd --data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        ))?;
        cluster.spawn(&format!(
            "kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
             --endpoint-reconciler-type=none --cert-dir=certificates --token-auth-file=tokens.csv --authorization-mode=RBAC \
             --service-account-issuer=https://127.0.0.1 --service-account-key-file=accounts.key \
             --service-account-signing-key-file=accounts.key --service-cluster-ip-range=10.0.0.0/24"
        ))?;
        retry(|| cluster.kubectl(&["get", "--raw", "/readyz"]))?;
        cluster.spawn(
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false \
             --controllers=statefulset,serviceaccount,garbagecollector,persistentvolume-binder",
        )?;
        cluster.create(&json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}},
        }))?;
        Ok(cluster)
    }

    /// A program that knows only this cluster.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
            .env("HOME", &self.dir)
            .env("KUBECONFIG", self.dir.join("kubeconfig"));
        command
    }

    pub(super) fn kubectl(&self, args: &[&str]) -> Result<String> {
        output(self.command("kubectl").args(args))
    }

    pub(super) fn create(&self, object: &Value) -> Result<()> {
        fs::write(self.dir.join("object.json"), object.to_string())?;
        self.kubectl(&["create", "-f", "object.json"]).map(drop)
    }

    fn write_credentials(&self, port: u16) -> Result<()> {
        output(
            self.command("openssl")
                .args(["genrsa", "-out", "accounts.key", "2048"]),
        )?;
        let token = output(self.command("openssl").args(["rand", "-hex", "16"]))?;
        let token = token.trim();
        fs::write(
            self.dir.join("tokens.csv"),
            format!("{token},admin,admin,system:masters"),
        )?;
        let server = json!({
            "server": format!("https://127.0.0.1:{port}"),
            "certificate-authority": "certificates/apiserver.crt",
        });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "check",
            "clusters": [{"name": "check", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin", "namespace": NAMESPACE}}],
        });
        Ok(fs::write(self.dir.join("kubeconfig"), config.to_string())?)
    }

    fn spawn(&mut self, line: &str) -> Result<()> {
        let (program, args) = line.split_once(' ').unwrap_or((line, ""));
        let log = self.dir.join(program).with_extension("log");
        let process = Process::spawn(self.command(program).args(args.split(' ')), &log)?;
        self.processes.push(process);
        Ok(())
    }
}
