//! Where the store's credentials come from, against one mock on loopback that is the store and both issuers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use laneway_rig::Process;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use super::site::format_time;
use crate::broker::{eventually, laneway};

const EMPTY_LIST: &str = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
const LIFETIME: Duration = Duration::from_secs(4);

struct Mock {
    url: String,
    dir: TempDir,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Each request for credentials, and when the credentials of its response expire.
    issued: Vec<(String, SystemTime)>,
    refusals: usize,
    refuses: bool,
    /// The access key id and session token of each request to the store.
    signed: Vec<(String, String)>,
    /// How long the store responds with `SlowDown`, from its first request.
    overload: Duration,
    first_request: Option<Instant>,
}

impl State {
    fn respond(&mut self, request: &str) -> (u16, String) {
        let after = |start: &str, end: char| {
            let rest = request.split_once(start).map_or("", |(_, rest)| rest);
            rest.split(end).next().unwrap_or_default().to_owned()
        };
        if request.starts_with("GET /bucket/") {
            self.signed
                .push((after("Credential=", '/'), after("x-amz-security-token: ", '\r')));
            if self.first_request.get_or_insert_with(Instant::now).elapsed() < self.overload {
                return (503, "<Error><Code>SlowDown</Code></Error>".to_owned());
            }
            return (200, EMPTY_LIST.to_owned());
        }
        if self.refuses {
            self.refusals += 1;
            let error = "<Error><Code>AccessDenied</Code><Message>first-token</Message></Error>";
            return (403, format!("<ErrorResponse>{error}</ErrorResponse>"));
        }
        let (number, expires) = (self.issued.len(), SystemTime::now() + LIFETIME);
        self.issued.push((request.to_owned(), expires));
        let expires = format_time(expires);
        if request.starts_with("GET /agent ") {
            let body = serde_json::json!({
                "AccessKeyId": format!("id{number}"), "SecretAccessKey": "dummy", "Token": format!("session{number}"),
                "AccountId": "1", "Expiration": expires,
            });
            return (200, body.to_string());
        }
        let body = format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>id{number}</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey>\
             <SessionToken>session{number}</SessionToken><Expiration>{expires}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        );
        (200, body)
    }
}

fn serve(mut client: &TcpStream, state: &Mutex<State>) -> Option<()> {
    let (mut reader, mut request) = (BufReader::new(client), String::new());
    while !request.ends_with("\r\n\r\n") {
        reader.read_line(&mut request).ok().filter(|bytes| *bytes > 0)?;
    }
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(Some(0), |length| length.parse().ok())?;
    reader.take(length).read_to_string(&mut request).ok()?;
    let (status, body) = state.lock().respond(&request);
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    client.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).ok()
}

impl Mock {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            dir: tempfile::tempdir().unwrap(),
            state: Arc::default(),
        };
        let state = Arc::clone(&mock.state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                serve(&client, &state);
            }
        });
        mock.write("token", b"first-token\n");
        mock
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Replaces a file at once.
    fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.dir.path().join("new"), content).unwrap();
        fs::rename(self.dir.path().join("new"), self.dir.path().join(name)).unwrap();
    }

    fn web_identity(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "token".to_owned()),
            ("AWS_ROLE_ARN", "arn:aws:iam::1:role/dummy".to_owned()),
            ("AWS_ENDPOINT_URL_STS", format!("{}/sts", self.url)),
        ]
    }

    fn pod_identity(&self) -> Vec<(&'static str, String)> {
        vec![
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                format!("{}/agent", self.url),
            ),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token".to_owned()),
        ]
    }

    /// The command gets no variable of this machine.
    fn command(&self, line: &str, variables: &[(&str, String)]) -> Command {
        let mut command = laneway();
        command
            .current_dir(&self.dir)
            .env_clear()
            .envs(variables.iter().cloned());
        command
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .args(line.split(' '));
        command.args(["--archive-url", "s3://bucket", "--archive-endpoint", &self.url]);
        command.args(["--archive-interval", "1s", "--data-dir", "data"]);
        command
    }

    /// Every command fails, at best because the archive is empty.
    #[track_caller]
    fn fails(&self, line: &str, variables: &[(&str, String)], expected: &str) -> String {
        let output = self.command(line, variables).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(expected), "{error}");
        error
    }
}

/// Runs a standby, which reads the store four times a second. `with_token` starts the token in a request for
/// credentials.
fn check_renewal(mock: &Mock, variables: &[(&str, String)], with_token: &str) {
    let mut command = mock.command("standby --listen 127.0.0.1:0", variables);
    let mut standby = Process::spawn(&mut command, &mock.dir.path().join("log")).unwrap();
    let mut wait_for_use = |number: usize| {
        let credentials = (format!("id{number}"), format!("session{number}"));
        let is_used = |_: &Process| mock.state().signed.contains(&credentials).then_some(());
        standby.wait_until("the credentials to be used", is_used).unwrap();
    };
    wait_for_use(0);
    mock.write("token", b"second-token");
    let next = mock.state().issued.len() + 1;
    wait_for_use(next);
    {
        let mut state = mock.state();
        assert!(state.issued[0].0.contains(&format!("{with_token}first-token")));
        assert!(
            state.issued[next]
                .0
                .contains(&format!("{with_token}second-token"))
        );
        let mut gaps = state
            .issued
            .windows(2)
            .map(|pair| pair[1].1.duration_since(pair[0].1).unwrap());
        assert!(
            gaps.any(|gap| gap < LIFETIME),
            "they were renewed only after they had expired"
        );
        assert!(state.signed.len() > state.issued.len(), "they are not cached");
        state.refuses = true;
    }
    eventually(|| (mock.state().refusals > 0).then_some(()));
    mock.state().refuses = false;
    let next = mock.state().issued.len();
    wait_for_use(next);
}

#[test]
fn web_identity_is_renewed_before_it_expires() {
    let mock = Mock::start();
    let form = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fdummy\
                &RoleSessionName=laneway&WebIdentityToken=";
    check_renewal(&mock, &mock.web_identity(), form);
}

#[test]
fn pod_identity_is_renewed_before_it_expires() {
    let mock = Mock::start();
    check_renewal(&mock, &mock.pod_identity(), "authorization: ");
}

#[test]
fn role_needs_all_its_variables_and_yields_to_a_key() {
    let mock = Mock::start();
    mock.fails("archive list", &[], "the archive needs credentials");
    for all in [mock.web_identity(), mock.pod_identity()] {
        for missing in 1..all.len() {
            let mut variables = all.clone();
            let (name, _) = variables.remove(missing);
            mock.fails("archive list", &variables, &format!("also needs {name}"));
        }
        let key = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "dummy".to_owned()));
        mock.fails("archive list", &[&all[..], &key].concat(), "no restorable point");
    }
    assert!(mock.state().issued.is_empty());

    mock.state().refuses = true;
    let error = mock.fails("archive list", &mock.web_identity(), "403 AccessDenied");
    assert!(!error.contains("first-token"), "{error}");
}

#[test]
fn credentials_file_may_have_comments_and_be_utf16() {
    let text = "[default] # ours\r\naws_access_key_id = id # since May\r\naws_secret_access_key = dummy\r\n\
                aws_session_token = \"session\" ; temporary\r\n";
    let utf16 = "\u{feff}".encode_utf16().chain(text.encode_utf16());
    for content in [text.into(), Vec::from_iter(utf16.flat_map(u16::to_le_bytes))] {
        let mock = Mock::start();
        mock.write("credentials", &content);
        let line = "archive list --archive-credentials-file credentials";
        mock.fails(line, &[], "no restorable point");
        assert_eq!(mock.state().signed[0], ("id".to_owned(), "session".to_owned()));
    }
}

#[test]
fn restore_waits_while_the_store_asks_it_to_slow_down() {
    let mock = Mock::start();
    mock.state().overload = Duration::from_secs(1);
    mock.write(
        "credentials",
        b"AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=dummy",
    );
    let line = "restore --archive --archive-credentials-file credentials";
    let error = mock.fails(line, &[], "no restorable point");
    assert!(
        error.contains("503 SlowDown"),
        "the wait is not explained: {error}"
    );
}
