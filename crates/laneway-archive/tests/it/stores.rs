//! The stores themselves, and how S3's failures are handled.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use laneway_archive::{ArchiveSettings, Chain, Created, Error, RetryingStore, Store};
use laneway_rig::Minio;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::writer::{Writer, assert_listed_times_restore, at, names, on_every_store, ranges, s3_settings};

#[tokio::test]
async fn stores_create_once_and_list_in_order() {
    on_every_store(async |store| {
        assert_eq!(store.get("a/1/x").await, Ok(None));
        assert!(names(&*store, "").await.is_empty());
        let racing = join_all((0..8).map(|byte| store.create("a/1/x", vec![byte; 1 << 16].into()))).await;
        let winners: Vec<_> = (0..8)
            .zip(racing)
            .filter(|(_, result)| *result == Ok(Created::New))
            .collect();
        assert_eq!(winners.len(), 1);
        assert_eq!(store.create("a/1/x", "again".into()).await, Ok(Created::Exists));
        assert!(store.get("a/1/x").await.unwrap().unwrap() == vec![winners[0].0; 1 << 16]);
        for name in ["a/2/y", "a/1/z", "b/1", "a/3"] {
            assert_eq!(store.create(name, "content".into()).await, Ok(Created::New));
        }
        assert_eq!(names(&*store, "a/").await, ["a/1/x", "a/1/z", "a/2/y", "a/3"]);
        assert_eq!(store.list("a/", "a/1/x", 2).await.unwrap(), ["a/1/z", "a/2/y"]);
        assert_eq!(store.list("a/", "a/2/absent", 1).await.unwrap(), ["a/2/y"]);
        for _ in 0..2 {
            store.delete("a/2/y").await.unwrap();
        }
        assert_eq!(store.list("a/", "a/1/z", 9).await.unwrap(), ["a/3"]);
    })
    .await;
}

#[tokio::test]
async fn missing_directory_is_an_error_and_is_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let (mount, root) = (dir.path().join("mount"), dir.path().join("mount/prod"));
    let chain = ArchiveSettings::new(format!("file://{}", root.display()))
        .open()
        .unwrap();
    assert!(
        chain
            .probe()
            .await
            .unwrap_err()
            .to_string()
            .ends_with("mount does not exist")
    );
    fs::create_dir(&mount).unwrap();
    assert_eq!(chain.plan(None).await, Err(Error::Empty));
    assert!(!root.exists());
    chain.probe().await.unwrap();
    fs::rename(&root, mount.join("moved")).unwrap();
    assert!(matches!(chain.head().await, Err(Error::Store(_))));
    assert!(chain.probe().await.is_err() && !root.exists());
}

#[tokio::test]
async fn wrong_bucket_and_credentials_are_named_and_new_credentials_apply() {
    let Some(minio) = Minio::start().unwrap() else {
        return;
    };
    let settings = s3_settings(&minio, minio.endpoint(), "prod");
    let url = "s3://absent/prod".to_owned();
    let absent = ArchiveSettings {
        url,
        ..settings.clone()
    }
    .store()
    .unwrap();
    let absent = RetryingStore(absent);
    for error in [
        absent.get("x").await.unwrap_err(),
        absent.list("", "", 1).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("the bucket does not exist"), "{error}");
    }
    let (chain, file) = (settings.open().unwrap(), minio.credentials_file());
    let valid = fs::read_to_string(&file).unwrap();
    fs::write(&file, valid.replace("test-secret", "hunter2")).unwrap();
    let error = chain.head().await.unwrap_err().to_string();
    assert!(
        error.contains("check the credentials") && !error.contains("hunter2"),
        "{error}"
    );
    let variables = valid
        .replace("[default]", "\u{feff}# rotated")
        .replace("aws_", "export AWS_");
    let profiles = format!("{valid}[other]\naws_access_key_id = other\n");
    for content in [variables.replace(" = ", "=").replace('\n', "\r\n"), profiles] {
        fs::write(&file, content).unwrap();
        chain.probe().await.unwrap();
    }
    fs::write(&file, "hunter2").unwrap();
    let error = settings.open().unwrap_err().to_string();
    assert!(
        error.contains("aws_access_key_id") && !error.contains("hunter2"),
        "{error}"
    );
}

/// One HTTP request, or `None` if the client closed the connection.
async fn read_request(client: &mut TcpStream) -> Option<(String, Vec<u8>)> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.ok()?);
    }
    let head = String::from_utf8(head).unwrap();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    client.read_exact(&mut body).await.ok()?;
    Some((head, body))
}

/// Serves one request per connection. An empty response closes the connection.
async fn serve<F>(respond: impl Fn(usize, String, Vec<u8>) -> F + Send + Sync + 'static) -> String
where
    F: Future<Output = Vec<u8>> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let shared = Arc::new((respond, AtomicUsize::new(0)));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                let (head, body) = read_request(&mut client).await?;
                let response = shared.0(shared.1.fetch_add(1, Ordering::Relaxed), head, body).await;
                client.write_all(&response).await.ok()
            });
        }
    });
    endpoint
}

fn response(status: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into()
}

async fn forward(address: SocketAddr, head: &str, body: &[u8]) -> Vec<u8> {
    let mut server = TcpStream::connect(address).await.unwrap();
    let head = head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
    server.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    let mut response = Vec::new();
    // A server that rejects a request may reset the connection after its response.
    drop(server.read_to_end(&mut response).await);
    response
}

#[tokio::test]
async fn refused_slow_and_lost_responses_leave_a_whole_chain() {
    let Some(minio) = Minio::start().unwrap() else {
        return;
    };
    let address = minio.address;
    let (writes, reads) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let relay = serve(move |_, head, body| {
        // Every second request of each kind fails, so a sequence of three attempts succeeds.
        let turn = match head.split(' ').next() {
            Some("PUT") => writes.fetch_add(1, Ordering::Relaxed),
            _ => reads.fetch_add(1, Ordering::Relaxed),
        };
        async move {
            match turn % 10 {
                0 => return Vec::new(),
                4 => return response("503 Slow Down", "<Error><Code>SlowDown</Code></Error>"),
                6 => {
                    return response(
                        "409 Conflict",
                        "<Error><Code>ConditionalRequestConflict</Code></Error>",
                    );
                }
                7 => tokio::time::sleep(Duration::from_millis(300)).await,
                _ => {}
            }
            let mut response = forward(address, &head, &body).await;
            match turn % 10 {
                2 => response.clear(),
                8 => response.truncate(response.len() - 5),
                _ => {}
            }
            response
        }
    });
    let mut writer = Writer::new(s3_settings(&minio, relay.await, "prod").open().unwrap(), 1);
    writer.base(0).await.unwrap();
    writer.points([10, 20, 30, 40, 50, 60]).await.unwrap();
    assert_eq!(writer.chain.head().await.unwrap().number(), 7);
    let direct = s3_settings(&minio, minio.endpoint(), "prod");
    assert_eq!(names(&*direct.store().unwrap(), "").await.len(), 14);
    let direct = direct.open().unwrap();
    assert_eq!(ranges(&direct).await, [(at(0), at(60))]);
    assert_listed_times_restore(&direct, &writer.history).await;
}

fn mock_settings(endpoint: String, dir: &tempfile::TempDir) -> ArchiveSettings {
    let file = dir.path().join("credentials");
    fs::write(&file, "AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=dummy\n").unwrap();
    ArchiveSettings {
        endpoint: Some(endpoint),
        region: Some("us-east-1".to_owned()),
        credentials_file: Some(file),
        ..ArchiveSettings::new("s3://bucket")
    }
}

#[tokio::test]
async fn store_without_conditional_writes_is_unsupported() {
    let dir = tempfile::tempdir().unwrap();
    for status in ["200 OK", "501 Not Implemented"] {
        let endpoint = serve(move |_, _, _| async move { response(status, "") }).await;
        let chain = Chain::new(mock_settings(endpoint, &dir).store().unwrap(), None);
        assert_eq!(chain.probe().await, Err(Error::Unsupported));
    }
}

#[tokio::test]
async fn list_follows_short_pages() {
    let dir = tempfile::tempdir().unwrap();
    let endpoint = serve(|turn, head, _| async move {
        assert_eq!(head.contains("continuation-token=a%2B%26"), turn > 0);
        let keys = [
            "<Contents><Key>a</Key></Contents>",
            "",
            "<Contents><Key>b%2Fc</Key></Contents>",
        ][turn];
        let more = format!("<IsTruncated>{}</IsTruncated>", turn < 2);
        let token = "<NextContinuationToken>a+&amp;</NextContinuationToken>";
        response(
            "200 OK",
            &format!("<ListBucketResult>{keys}{more}{token}</ListBucketResult>"),
        )
    });
    let store = mock_settings(endpoint.await, &dir).store().unwrap();
    assert_eq!(store.list("", "", 5).await.unwrap(), ["a", "b/c"]);
}

#[tokio::test]
async fn odd_responses_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    let unordered =
        "<ListBucketResult><Key>b</Key><Key>a</Key><IsTruncated>false</IsTruncated></ListBucketResult>";
    for (status, body, expected) in [
        (
            "307 Moved\r\nlocation: /elsewhere",
            String::new(),
            "307: check archive.region",
        ),
        ("200 OK", "<html></html>".to_owned(), "not a list of S3 objects"),
        ("200 OK", unordered.to_owned(), "in order"),
        ("200 OK", "x".repeat((16 << 20) + 1), "larger than 16 MiB"),
        (
            "404 Not Found",
            "<Error><Code>\u{1b}[2J</Code></Error>".to_owned(),
            "responded with 404",
        ),
    ] {
        let response = Bytes::from(response(status, &body));
        let endpoint = serve(move |_, _, _| std::future::ready(response.to_vec())).await;
        let store = mock_settings(endpoint, &dir).store().unwrap();
        let error = store.list("", "", 5).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains('\u{1b}'), "{error}");
        assert!(status.starts_with("200") || store.get("x").await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn silent_store_times_out() {
    let dir = tempfile::tempdir().unwrap();
    let endpoint = serve(|_, _, _| std::future::pending()).await;
    let store = mock_settings(endpoint, &dir).store().unwrap();
    assert!(matches!(store.get("x").await, Err(Error::Store(_))));
}
