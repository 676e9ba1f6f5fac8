//! An HTTP proxy in front of a node, which records what passes, and can edit JSON responses and inject
//! faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// What the proxy does with a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Forward,
    /// Forwards it, and adds the header that asks for another node.
    Avoid,
    /// Forwards it, and adds this header line.
    Header(&'static str),
    /// Asks the rule again until that says something else.
    Hold,
    /// Forwards it, and closes the connection in place of the response.
    LoseResponse,
    /// Forwards it, and replaces the body of a 404 with a page.
    Replace404,
    Respond(u16, String),
}

/// Gets a request's text and the length of its body.
type Rule = Box<dyn FnMut(&str, usize) -> Action + Send>;

pub(crate) struct Proxy {
    pub(crate) url: String,
    /// How many it has accepted, including those that are closed.
    pub(crate) connections: AtomicUsize,
    /// The path and body of each request.
    pub(crate) requests: Mutex<Vec<(String, Value)>>,
    rule: Mutex<Rule>,
    node: String,
    client: reqwest::Client,
    edit: fn(&mut Value),
}

impl Proxy {
    /// It runs until the test's runtime ends.
    pub(crate) async fn start(node: &str, edit: fn(&mut Value)) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            connections: AtomicUsize::new(0),
            requests: Mutex::default(),
            rule: Mutex::new(Box::new(|_, _| Action::Forward)),
            node: node.to_owned(),
            client: crate::http::client(),
            edit,
        });
        let shared = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                shared.connections.fetch_add(1, SeqCst);
                let (proxy, mut stream) = (Arc::clone(&shared), BufReader::new(stream));
                tokio::spawn(async move { while proxy.forward(&mut stream).await.is_some() {} });
            }
        });
        proxy
    }

    /// Starts one that applies `fault` where it gives an action, and returns its URL.
    pub(crate) async fn faulty(
        node: &str,
        mut fault: impl FnMut(&str) -> Option<Action> + Send + 'static,
    ) -> String {
        let proxy = Self::start(node, |_| ()).await;
        proxy.set_rule(move |text, _| fault(text).unwrap_or(Action::Forward));
        proxy.url.clone()
    }

    pub(crate) fn set_rule(&self, rule: impl FnMut(&str, usize) -> Action + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }

    /// How many requests had a path that ends with `route`.
    pub(crate) fn count(&self, route: &str) -> usize {
        self.requests
            .lock()
            .iter()
            .filter(|(path, _)| path.ends_with(route))
            .count()
    }

    /// Serves one request. `None` ends the connection.
    async fn forward(&self, stream: &mut BufReader<TcpStream>) -> Option<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream
                .read_line(&mut head)
                .await
                .ok()
                .filter(|bytes| *bytes > 0)?;
        }
        let mut words = head.split(' ');
        let (method, path) = (words.next()?.parse().ok()?, words.next()?);
        let mut request = self.client.request(method, format!("{}{path}", self.node));
        let mut body = Vec::new();
        for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
            if name == "content-length" {
                body.resize(value.parse().ok()?, 0);
            }
            request = request.header(name, value);
        }
        stream.read_exact(&mut body).await.ok()?;
        let json = serde_json::from_slice(&body).unwrap_or_default();
        self.requests.lock().push((path.to_owned(), json));

        let text = format!("{head}{}", String::from_utf8_lossy(&body));
        let action = loop {
            let action = self.rule.lock()(&text, body.len());
            match action {
                Action::Hold => tokio::time::sleep(Duration::from_millis(20)).await,
                action => break action,
            }
        };
        let (status, mut text) = if let Action::Respond(status, text) = &action {
            (reqwest::StatusCode::from_u16(*status).ok()?, text.clone())
        } else {
            let response = request.body(body).send().await.ok()?;
            (response.status(), response.text().await.ok()?)
        };
        if action == Action::Replace404 && status == 404 {
            text = "<html>".to_owned();
        }
        let header = match action {
            Action::LoseResponse => return None,
            Action::Avoid => "x-laneway-avoid: disk-full\r\n",
            Action::Header(line) => line,
            _ => "",
        };
        if let Ok(mut json) = serde_json::from_str(&text) {
            (self.edit)(&mut json);
            text = json.to_string();
        }
        let response = format!(
            "HTTP/1.1 {status}\r\n{header}content-length: {}\r\n\r\n{text}",
            text.len()
        );
        stream.write_all(response.as_bytes()).await.ok()
    }
}
