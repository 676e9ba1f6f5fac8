//! Three NATS servers on loopback, which sync every write as Laneway does.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use laneway_rig::{Process, Signal, free_port};

use super::Fault;
use crate::cluster::DEADLINE;
use crate::harness::wait_for;
use crate::http::{Call, Connection};

pub(super) struct NatsServer {
    pub(super) url: String,
    command: Command,
    log: PathBuf,
    process: Process,
    monitor: Connection,
}

impl NatsServer {
    pub(super) fn start_cluster(binary: &Path, dir: &Path) -> Result<Vec<Self>> {
        let address = || free_port().map(|port| format!("127.0.0.1:{port}"));
        let peers = [address()?, address()?, address()?];
        let routes = peers.each_ref().map(|peer| format!("nats://{peer}"));
        let start = |(node, peer): (u16, &String)| {
            let [listen, monitor] = [address()?, address()?];
            let store = dir.join(format!("nats-{node}"));
            let [file, log] = ["conf", "log"].map(|extension| store.with_extension(extension));
            let config = format!(
                "server_name: n{node}\nlisten: {listen}\nhttp: {monitor}\n\
                 authorization {{ user: dummy, password: dummy }}\n\
                 jetstream {{ store_dir: {store:?}, sync_interval: always }}\n\
                 cluster {{ name: bench, listen: {peer}, routes: {routes:?} }}\n"
            );
            std::fs::write(&file, config)?;
            let mut command = Command::new(binary);
            Ok(Self {
                url: format!("nats://{listen}"),
                process: Process::spawn(command.arg("-c").arg(file), &log)?,
                monitor: Connection::new(monitor),
                command,
                log,
            })
        };
        (1..).zip(&peers).map(start).collect()
    }

    pub(super) fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.process.kill(),
            _ => self.process.signal(Signal::STOP),
        }
    }

    pub(super) async fn heal(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.process = Process::spawn(&mut self.command, &self.log)?,
            _ => self.process.signal(Signal::CONT)?,
        }
        wait_for("NATS to be healthy", async || {
            self.process.ensure_running()?;
            let response = self.monitor.call(Call::get("/healthz", DEADLINE)).await;
            Ok(response.is_ok_and(|response| response.status == 200))
        })
        .await
    }
}
