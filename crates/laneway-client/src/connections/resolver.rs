//! Orders the addresses of a name. A frozen node still accepts connections, so reqwest never tries the next
//! by itself.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

#[derive(Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The one that failed longest ago comes first.
    demoted: Vec<SocketAddr>,
    current: Option<SocketAddr>,
}

impl Resolver {
    /// New connections try the address in use last.
    pub(crate) fn demote(&self) {
        let mut state = self.state();
        if let Some(current) = state.current {
            state.demoted.retain(|address| *address != current);
            state.demoted.push(current);
        }
    }

    fn order(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let mut state = self.state();
        state.demoted.retain(|address| addresses.contains(address));
        addresses.sort_by_key(|address| state.demoted.iter().position(|demoted| demoted == address));
        state.current = addresses.first().copied();
        addresses
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let resolver = self.clone();
        Box::pin(async move {
            let found = match name.as_str() {
                #[cfg(test)]
                name if name.ends_with(tests::DOMAIN) => tests::addresses(name),
                name => tokio::net::lookup_host((name, 0)).await?.collect(),
            };
            Ok(Box::new(resolver.order(found).into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Client, Cluster};

    pub(super) const DOMAIN: &str = ".ports.localhost";

    /// The name lists ports of the loopback address.
    pub(super) fn addresses(name: &str) -> Vec<SocketAddr> {
        let ports = name.split('.').flat_map(str::parse::<u16>);
        ports.map(|port| ([127, 0, 0, 1], port).into()).collect()
    }

    /// Without a `head` it is frozen.
    async fn node(head: Option<&'static str>) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let Some(head) = head else {
                return std::future::pending().await;
            };
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(&mut stream).lines();
                while matches!(lines.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
                let rest = "x-laneway-cluster: silent-node\r\nconnection: close\r\n\r\n{}";
                drop(
                    stream
                        .write_all(format!("HTTP/1.1 {head}\r\n{rest}").as_bytes())
                        .await,
                );
            }
        });
        port
    }

    #[tokio::test]
    async fn request_leaves_a_frozen_or_withdrawn_address() {
        for fault in [None, Some("503 No\r\nx-laneway-avoid: no-quorum")] {
            let url = format!(
                "http://{}.{}{DOMAIN}",
                node(fault).await,
                node(Some("200 OK")).await
            );
            let cluster = Cluster::new([Client::new(&url).unwrap()]).unwrap();
            let cluster = cluster.with_request_timeout(Duration::from_secs(120));
            let call = async |client: Client| client.execute(&Client::liveness_request, Duration::ZERO).await;
            cluster.request(call).await.unwrap();
        }
    }

    #[test]
    fn order_of_the_name_holds_until_an_address_fails() {
        let resolver = Resolver::default();
        for expected in ["1.2.3", "2.3.1", "3.1.2", "1.2.3"] {
            for _ in 0..2 {
                assert_eq!(resolver.order(addresses("1.2.3")), addresses(expected));
            }
            resolver.demote();
            resolver.demote();
        }
    }
}
