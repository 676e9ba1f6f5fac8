//! The faults that were asked for and have not happened. A test that ends with one has proved nothing about
//! it.

use std::collections::BTreeSet;

use laneway_node::dev::Fault;

use super::faults::Faults;

#[derive(Debug, Default)]
pub(super) struct Expected {
    named: BTreeSet<Fault>,
    /// `all` asks for whichever faults the requests allow, and so for at least one.
    any: bool,
}

impl Expected {
    pub(super) fn add(&mut self, faults: &Faults) {
        self.named.extend(&faults.named);
        self.any |= faults.named.is_empty() && !faults.is_empty();
    }

    pub(super) fn note(&mut self, happened: Fault) {
        self.named.remove(&happened);
        self.any = false;
    }

    pub(super) fn missed(&self) -> Option<String> {
        let line = |fault: &Fault| {
            format!(
                "the fault {} never happened: it needs {}",
                fault.name(),
                need(*fault)
            )
        };
        let mut lines = Vec::from_iter(self.named.iter().map(line));
        if self.any {
            lines.push("no fault happened: they need a data request to this broker".to_owned());
        }
        let advice = "Make the test do that while the fault is on, or do not ask for the fault.";
        (!lines.is_empty()).then(|| format!("{}. {advice}", lines.join("; ")))
    }
}

fn need(fault: Fault) -> &'static str {
    match fault {
        Fault::Repeat => "an ack of a message",
        Fault::LostResponse => "a write that succeeds",
        Fault::LostDelivery => "a receive that gets a message from a message queue",
        Fault::Slow | Fault::Overload => "a data request",
        Fault::Reorder => {
            "a receive from a standard queue that has two ready messages, and no priorities or limits"
        }
        Fault::Kill | Fault::Freeze | Fault::CutOff => {
            "a data request once all nodes have run for 3 s since the last outage (a test can also kill or freeze the leader by a call)"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_named_fault_must_happen_and_one_of_all() {
        let missed = |list, happened: &[Fault]| {
            let mut expected = Expected::default();
            expected.add(&Faults::parse(list, 3).unwrap());
            expected.add(&Faults::parse("none", 3).unwrap());
            happened.iter().for_each(|fault| expected.note(*fault));
            expected.missed().unwrap_or_default()
        };
        assert!(missed("kill,slow", &[Fault::Slow]).starts_with("the fault kill never happened"));
        assert!(missed("all,repeat=1", &[Fault::Slow]).starts_with("the fault repeat never happened"));
        assert!(missed("all", &[]).starts_with("no fault happened"));
        assert_eq!(missed("all", &[Fault::Slow]), "");
        assert_eq!(missed("kill,slow,kill=0", &[Fault::Slow]), "");
        assert_eq!(missed("none", &[]), "");
    }
}
