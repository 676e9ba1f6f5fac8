//! What happened, in order: every log event of every node, with simulated time. Two runs of one seed have the
//! same trace.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use xxhash_rust::xxh3::Xxh3Default;

/// The trace of this run. Clones share it.
#[derive(Clone)]
pub(super) struct Trace {
    state: Arc<Mutex<State>>,
    spans: Arc<AtomicU64>,
    /// Simulated microseconds, set at each step.
    now_us: Arc<AtomicU64>,
    /// It holds openraft's events, too.
    deep: bool,
    shown: Option<Level>,
}

struct State {
    hash: Xxh3Default,
    events: u64,
    file: Option<BufWriter<File>>,
    /// Names of nodes by span, and the spans entered.
    names: BTreeMap<u64, String>,
    entered: Vec<u64>,
    line: String,
    broken_invariant: Option<String>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace")
            .field("deep", &self.deep)
            .finish_non_exhaustive()
    }
}

impl Trace {
    /// Hashes what happens, writes it to `file` if there is one, and shows what is at least `shown`. A `deep`
    /// one shows openraft's events, too.
    pub(super) fn new(deep: bool, shown: Option<Level>, file: Option<&Path>) -> std::io::Result<Self> {
        let file = file.map(File::create).transpose()?.map(BufWriter::new);
        let state = State {
            hash: Xxh3Default::new(),
            events: 0,
            file,
            names: BTreeMap::new(),
            entered: Vec::new(),
            line: String::new(),
            broken_invariant: None,
        };
        Ok(Self {
            state: Arc::new(Mutex::new(state)),
            spans: Arc::new(AtomicU64::new(1)),
            now_us: Arc::default(),
            deep,
            shown,
        })
    }

    pub(super) fn set_now(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }

    /// Adds a line that is no log event.
    pub(super) fn add(&self, line: &str) {
        self.state.lock().add(line, true, false);
    }

    /// Adds a figure that is not written.
    pub(super) fn add_figure(&self, figure: u64) {
        self.state.lock().hash.update(&figure.to_le_bytes());
    }

    /// The first event with the field `invariant`. A node logs one when it repairs what only a bug can cause.
    pub(super) fn broken_invariant(&self) -> Option<String> {
        self.state.lock().broken_invariant.clone()
    }

    /// Hash and number of the lines so far.
    pub(super) fn digest(&self) -> (u64, u64) {
        let mut state = self.state.lock();
        if let Some(file) = &mut state.file {
            // What cannot be written is missing in the file, not in the hash.
            drop(file.flush());
        }
        (state.hash.digest(), state.events)
    }
}

impl State {
    fn add(&mut self, line: &str, counts: bool, show: bool) {
        if counts {
            self.hash.update(line.as_bytes());
            self.hash.update(b"\n");
            self.events += 1;
        }
        if let Some(file) = &mut self.file {
            drop(writeln!(file, "{line}"));
        }
        if show {
            eprintln!("{line}");
        }
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.expect("writing to a string does not fail");
    }
}

struct Name(Option<String>);

impl Visit for Name {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "name" {
            self.0 = Some(format!("{value:?}"));
        }
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "name" {
            self.0 = Some(value.to_owned());
        }
    }
}

impl Subscriber for Trace {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Spans of turmoil's nodes say whose event it is; openraft's say a lot.
        if metadata.is_span() {
            return metadata.name() == "node" && metadata.target().starts_with("turmoil");
        }
        let level = if metadata.target().starts_with("openraft") {
            Level::INFO
        } else {
            Level::DEBUG
        };
        *metadata.level() <= level && !metadata.target().starts_with("turmoil")
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        let number = self.spans.fetch_add(1, Ordering::Relaxed);
        let mut name = Name(None);
        attributes.record(&mut name);
        self.state.lock().names.insert(number, name.0.unwrap_or_default());
        Id::from_u64(number)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let mut state = self.state.lock();
        let openraft = metadata.target().starts_with("openraft");
        if openraft {
            // Its texts tell the machine's own time: only that it spoke is compared.
            state.hash.update(metadata.target().as_bytes());
            state.hash.update(&metadata.line().unwrap_or(0).to_le_bytes());
            if !self.deep {
                return;
            }
        }
        let mut line = std::mem::take(&mut state.line);
        line.clear();
        let node = state.entered.last().and_then(|span| state.names.get(span));
        let now = self.now_us.load(Ordering::Relaxed);
        let written = write!(
            line,
            "{:>11.3} {:<7} {:<5} {}:",
            std::time::Duration::from_micros(now).as_secs_f64(),
            node.map_or("-", String::as_str),
            metadata.level(),
            metadata.target(),
        );
        written.expect("writing to a string does not fail");
        event.record(&mut Fields(&mut line));
        let show = self.shown.is_some_and(|shown| *metadata.level() <= shown);
        // The log's writer limits this warning by the machine's own time, so a slow run repeats it more
        // often.
        let is_timed = metadata.target() == "laneway_storage::wal::writer"
            && metadata.fields().field("left_out").is_some();
        if metadata.fields().field("invariant").is_some() {
            state.broken_invariant.get_or_insert_with(|| line.clone());
        }
        state.add(&line, !openraft && !is_timed, show);
        state.line = line;
    }

    fn enter(&self, span: &Id) {
        self.state.lock().entered.push(span.into_u64());
    }

    fn exit(&self, span: &Id) {
        let mut state = self.state.lock();
        if state.entered.last() == Some(&span.into_u64()) {
            state.entered.pop();
        }
    }

    fn try_close(&self, span: Id) -> bool {
        self.state.lock().names.remove(&span.into_u64());
        true
    }
}
