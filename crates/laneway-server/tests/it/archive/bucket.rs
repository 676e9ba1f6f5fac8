//! A store for one test: a directory, or MinIO behind a proxy that injects faults.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use std::{fs, thread};

use laneway_rig::Minio;
use tempfile::TempDir;

const REFUSAL: &[u8] = b"HTTP/1.1 503 Slow Down\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

pub(super) struct Bucket {
    dir: TempDir,
    s3: Option<S3>,
}

struct S3 {
    minio: Minio,
    proxy: String,
    faults: Arc<Faults>,
}

#[derive(Default)]
struct Faults {
    is_flaky: AtomicBool,
    requests: AtomicUsize,
}

impl Bucket {
    pub(super) fn new() -> Self {
        if std::env::var("ARCHIVE_TEST_STORE").is_ok_and(|store| store == "s3") {
            let bucket = Self::s3_if_installed();
            assert!(bucket.s3.is_some(), "MinIO is not installed");
            return bucket;
        }
        Self::directory()
    }

    pub(super) fn directory() -> Self {
        let dir = crate::broker::temp_dir();
        fs::write(dir.path().join("key"), "2a".repeat(32)).unwrap();
        fs::create_dir_all(dir.path().join("bucket/prod")).unwrap();
        Self { dir, s3: None }
    }

    pub(super) fn s3_if_installed() -> Self {
        let s3 = Minio::start().unwrap().map(|minio| {
            let faults = Arc::<Faults>::default();
            let upstream = minio.endpoint().trim_start_matches("http://").to_owned();
            S3 {
                proxy: start_proxy(upstream, Arc::clone(&faults)),
                minio,
                faults,
            }
        });
        Self {
            s3,
            ..Self::directory()
        }
    }

    /// Lines for a node file.
    pub(super) fn settings(&self) -> String {
        let store = match &self.s3 {
            None => format!("archive.url = 'file://{}'", self.path().display()),
            Some(s3) => format!(
                "archive.url = 's3://{}/prod'\narchive.endpoint = '{}'\narchive.credentials_file = {:?}",
                Minio::BUCKET,
                s3.proxy,
                s3.minio.credentials_file()
            ),
        };
        let key = self.dir.path().join("key");
        format!("{store}\narchive.key_file = {key:?}\narchive.interval = '1s'\n")
    }

    /// On S3, whether some requests are refused, slow, or lose their response.
    pub(super) fn set_flaky(&self, is_flaky: bool) {
        if let Some(s3) = &self.s3 {
            s3.faults.is_flaky.store(is_flaky, SeqCst);
        }
    }

    /// The prefix of a directory store.
    pub(super) fn path(&self) -> PathBuf {
        self.dir.path().join("bucket/prod")
    }

    /// Makes a directory store fail every request, by putting a file in its place.
    pub(super) fn break_down(&self) {
        let bucket = self.dir.path().join("bucket");
        fs::rename(&bucket, bucket.with_extension("away")).unwrap();
        fs::write(bucket, "").unwrap();
    }

    pub(super) fn repair(&self) {
        let bucket = self.dir.path().join("bucket");
        fs::remove_file(&bucket).unwrap();
        fs::rename(bucket.with_extension("away"), bucket).unwrap();
    }

    /// The objects of a directory store, sorted.
    pub(super) fn objects(&self) -> Vec<PathBuf> {
        let mut files = files_under(&self.path());
        files.sort();
        files
    }
}

pub(super) fn files_under(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten();
    paths
        .map(|entry| entry.path())
        .flat_map(|path| {
            if path.is_dir() {
                files_under(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

fn start_proxy(upstream: String, faults: Arc<Faults>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (upstream, faults) = (upstream.clone(), Arc::clone(&faults));
            thread::spawn(move || forward(&client, &TcpStream::connect(upstream)?, &faults));
        }
    });
    url
}

fn forward(mut client: &TcpStream, mut server: &TcpStream, faults: &Faults) -> io::Result<()> {
    let loses_response = AtomicBool::new(false);
    thread::scope(|scope| {
        let loses_response = &loses_response;
        scope.spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = server.read(&mut buffer) {
                if loses_response.load(SeqCst) || client.write_all(&buffer[..length]).is_err() {
                    break;
                }
            }
            client.shutdown(Shutdown::Both)
        });
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let bytes = &buffer[..length];
            let is_request = ["GET /", "PUT /", "DELETE /"]
                .iter()
                .any(|start| bytes.starts_with(start.as_bytes()));
            if is_request && faults.is_flaky.load(SeqCst) {
                match faults.requests.fetch_add(1, SeqCst) % 17 {
                    3 => {
                        let _closed = client.write_all(REFUSAL);
                        break;
                    }
                    8 => thread::sleep(Duration::from_millis(300)),
                    13 => loses_response.store(true, SeqCst),
                    _ => {}
                }
            }
            if server.write_all(bytes).is_err() {
                break;
            }
        }
        server.shutdown(Shutdown::Both)
    })
}
