//! DNS lookups whose results the address policy has checked.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::{Semaphore, watch};

use crate::address::AddressPolicy;

/// A lookup blocks a thread of the pool that storage also uses.
const LOOKUPS_MAX: usize = 64;

type Lookup = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// The running lookups. Concurrent requests to one host share a lookup, so a name server that hangs holds one
/// thread per host.
#[derive(Debug)]
pub(crate) struct Lookups {
    running: Mutex<BTreeMap<String, watch::Receiver<Option<Lookup>>>>,
    threads: Semaphore,
}

impl Default for Lookups {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            threads: Semaphore::new(LOOKUPS_MAX),
        }
    }
}

impl Lookups {
    fn running(&self) -> MutexGuard<'_, BTreeMap<String, watch::Receiver<Option<Lookup>>>> {
        self.running.lock()
    }

    fn join_or_start(self: &Arc<Self>, host: &str) -> watch::Receiver<Option<Lookup>> {
        let start = || {
            let (done, result) = watch::channel(None);
            let (lookups, host) = (Arc::clone(self), host.to_owned());
            tokio::spawn(async move {
                let (_thread, name) = (lookups.threads.acquire().await, host.clone());
                let found = tokio::task::spawn_blocking(move || look_up(&name)).await;
                lookups.running().remove(&host);
                done.send_replace(found.ok());
            });
            result
        };
        self.running()
            .entry(host.to_owned())
            .or_insert_with(start)
            .clone()
    }
}

fn look_up(host: &str) -> Lookup {
    match (host, 0).to_socket_addrs() {
        Ok(addresses) => Ok(addresses.collect()),
        // Without a free file descriptor, the system's resolver may report an unknown name.
        Err(error) => Err(Arc::new(
            std::fs::File::open("/dev/null")
                .err()
                .filter(is_exhaustion)
                .unwrap_or(error),
        )),
    }
}

/// Whether this machine has run out of files, memory or ports.
pub(crate) fn is_exhaustion(error: &io::Error) -> bool {
    use libc::{EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM};
    matches!(
        error.raw_os_error(),
        Some(EMFILE | ENFILE | ENOMEM | ENOBUFS | EADDRNOTAVAIL)
    )
}

/// The client connects to exactly the addresses that were checked, so DNS rebinding cannot bypass the policy.
pub(crate) struct CheckedResolver {
    pub(crate) policy: AddressPolicy,
    /// Whether it serves URLs with a port that this node listens on. The client does not tell a resolver the
    /// port.
    pub(crate) is_listen_port: bool,
    pub(crate) lookups: Arc<Lookups>,
}

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let (policy, is_listen_port) = (self.policy.clone(), self.is_listen_port);
        let mut lookup = self.lookups.join_or_start(name.as_str());
        Box::pin(async move {
            let found = lookup.wait_for(Option::is_some).await?.clone();
            let resolved =
                found
                    .expect("it waited for a value")
                    .map_err(|error| match error.raw_os_error() {
                        Some(code) => io::Error::from_raw_os_error(code),
                        None => io::Error::other(error.to_string()),
                    })?;
            let permitted: Addrs = Box::new(policy.filter(resolved.into_iter(), is_listen_port)?.into_iter());
            Ok(permitted)
        })
    }
}
