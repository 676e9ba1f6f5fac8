//! A loopback address that leads to one process or another, as a host name does.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

#[derive(Default)]
struct State {
    target: Option<String>,
    open: Vec<TcpStream>,
}

pub(super) struct Relay(Arc<Mutex<State>>);

impl Relay {
    pub(super) fn listen(address: &str) -> Self {
        let (listener, state) = (
            TcpListener::bind(address).unwrap(),
            Arc::<Mutex<State>>::default(),
        );
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let mut state = shared.lock();
                if let Some(Ok(callee)) = state.target.as_ref().map(TcpStream::connect) {
                    copy(&caller, &callee);
                    copy(&callee, &caller);
                    state.open.push(caller);
                }
            }
        });
        Self(state)
    }

    /// Open connections stay where they are.
    pub(super) fn lead_to(&self, target: &str) {
        self.0.lock().target = Some(target.to_owned());
    }

    /// Closes open connections, and new ones at once.
    pub(super) fn cut(&self) {
        let mut state = self.0.lock();
        for stream in std::mem::take(&mut *state).open {
            drop(stream.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.cut();
    }
}

fn copy(from: &TcpStream, to: &TcpStream) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        drop(io::copy(&mut from, &mut to));
        drop(to.shutdown(Shutdown::Both));
    });
}
