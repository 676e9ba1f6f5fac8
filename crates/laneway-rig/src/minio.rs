//! An S3-compatible server on loopback.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, ensure};

use crate::{Process, WAIT_MAX, free_port};

const ACCESS_KEY: &str = "laneway-test";
const SECRET_KEY: &str = "laneway-test-secret";

/// A MinIO server with one empty bucket. Dropping it stops it and deletes its data.
#[derive(Debug)]
pub struct Minio {
    pub process: Process,
    pub address: SocketAddr,
    dir: PathBuf,
}

impl Minio {
    pub const BUCKET: &str = "backups";

    /// Starts `target/minio/bin/minio`, or else `minio` from the `PATH`.
    /// Without either it returns `None`, or fails if `REQUIRE_MINIO` is set.
    pub fn start() -> Result<Option<Self>> {
        let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/minio/bin");
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = [installed].into_iter().chain(env::split_paths(&path));
        let Some(program) = folders
            .map(|folder| folder.join("minio"))
            .find(|file| file.is_file())
        else {
            ensure!(
                env::var_os("REQUIRE_MINIO").is_none(),
                "MinIO is missing: micromamba create -y -p target/minio -c conda-forge minio-server"
            );
            return Ok(None);
        };
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()?));
        let dir = env::temp_dir().join(format!("laneway-minio-{}-{}", std::process::id(), address.port()));
        fs::create_dir_all(dir.join("data").join(Self::BUCKET))?;
        fs::write(
            dir.join("credentials"),
            format!("[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"),
        )?;
        let mut command = Command::new(program);
        command
            .args(["server", "--quiet", "--address", &address.to_string()])
            .arg(dir.join("data"))
            .env_clear()
            .env("HOME", &dir)
            .envs([
                ("MINIO_ROOT_USER", ACCESS_KEY),
                ("MINIO_ROOT_PASSWORD", SECRET_KEY),
                ("MINIO_UPDATE", "off"),
                ("MINIO_BROWSER", "off"),
                ("MINIO_CALLHOME_ENABLE", "off"),
                ("AWS_EC2_METADATA_DISABLED", "true"),
                // Skips the preallocation of buffers.
                ("MINIO_CI_CD", "on"),
            ]);
        let process = Process::spawn(&mut command, &dir.join("minio.log"))?;
        let mut minio = Self {
            process,
            address,
            dir,
        };
        minio
            .process
            .wait_until("MinIO to be ready", |_| is_ready(address))?;
        Ok(Some(minio))
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// In the format of AWS's credentials file.
    pub fn credentials_file(&self) -> PathBuf {
        self.dir.join("credentials")
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _already_exited = self.process.kill();
        let _best_effort = fs::remove_dir_all(&self.dir);
    }
}

fn is_ready(address: SocketAddr) -> Option<()> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(WAIT_MAX)).ok()?;
    let request =
        format!("GET /minio/health/cluster HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).ok()?;
    status.ends_with(b" 200").then_some(())
}
