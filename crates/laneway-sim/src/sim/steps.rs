//! Losses of power at the storage's named steps (`laneway_storage::failpoint`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_storage::vfs::SimVfs;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, Id};

/// Knows which machine is at which step, and takes its power away at one of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Steps(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The runtime of each machine's process, and its disk.
    processes: BTreeMap<u16, (Id, SimVfs)>,
    /// Those that any machine has come to.
    met: BTreeSet<&'static str>,
    cut: Option<Cut>,
    /// A step at which the first machine to reach it loses power, and whether all others do too.
    first: Option<(&'static str, bool)>,
    /// Machines that lost their power at a step, and at which.
    off: BTreeMap<u16, &'static str>,
}

/// A loss of power that is to come.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "failpoints"),
    expect(dead_code, reason = "without the steps nobody comes to one")
)]
struct Cut {
    node: u16,
    step: &'static str,
    /// So often the machine comes through.
    times: u32,
}

impl Steps {
    /// Watches the steps of the whole process, if it has them; there is one run in each.
    pub(super) fn watched() -> Self {
        let steps = Self::default();
        #[cfg(feature = "failpoints")]
        {
            let seen = steps.clone();
            laneway_storage::failpoint::observe(move |step| seen.lock().comes_to(step));
        }
        steps
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The present runtime is that of the node's new process.
    pub(super) fn runs_here(&self, node: u16, disk: &SimVfs) {
        let runtime = Handle::current().id();
        self.lock().processes.insert(node, (runtime, disk.clone()));
    }

    /// Those that were met so far, in order.
    pub(super) fn met(&self) -> Vec<&'static str> {
        self.lock().met.iter().copied().collect()
    }

    /// Takes the machine's power away at this step, once it has come through `times` times. One at a time: an
    /// earlier order is forgotten.
    pub(super) fn cut(&self, node: u16, step: &'static str, times: u32) {
        self.lock().cut = Some(Cut { node, step, times });
    }

    /// Takes the power from the first machine to reach this step, or from `all` at that moment.
    pub(super) fn cut_first(&self, step: &'static str, all: bool) {
        self.lock().first = Some((step, all));
    }

    pub(super) fn is_first_pending(&self) -> bool {
        self.lock().first.is_some()
    }

    pub(super) fn cancel(&self) {
        self.lock().cut = None;
    }

    /// The step at which the machine lost its power, if it was at one.
    pub(super) fn take_off(&self, node: u16) -> Option<&'static str> {
        self.lock().off.remove(&node)
    }
}

impl State {
    #[cfg(feature = "failpoints")]
    fn comes_to(&mut self, step: &'static str) {
        self.met.insert(step);
        if let Some((_, all)) = self.first.take_if(|first| first.0 == step) {
            let here = Handle::current().id();
            for (node, (_, disk)) in self
                .processes
                .iter()
                .filter(|(_, process)| all || process.0 == here)
            {
                disk.power_off();
                self.off.insert(*node, step);
            }
        }
        let Some(cut) = self.cut.as_mut().filter(|cut| cut.step == step) else {
            return;
        };
        let here = Handle::try_current().map(|runtime| runtime.id()).ok();
        let Some((runtime, disk)) = self.processes.get(&cut.node) else {
            return;
        };
        if here != Some(*runtime) {
            return;
        }
        if cut.times > 0 {
            cut.times -= 1;
            return;
        }
        disk.power_off();
        self.off.insert(cut.node, step);
        self.cut = None;
    }
}
