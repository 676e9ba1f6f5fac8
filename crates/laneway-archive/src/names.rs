//! The names of objects.

pub(crate) const CHAIN: &str = "chain/";
pub(crate) const POINTS: &str = "points/";
pub(crate) const BASES: &str = "bases/";
pub(crate) const PROBE: &str = "probe";

pub(crate) const NUMBER_MAX: u64 = 999_999_999_999;

/// Names count down, because stores list only upwards and the head must come first.
/// A directory holds 1,000 of them, because file systems list a directory only as a whole.
pub(crate) fn record(number: u64) -> String {
    let down = NUMBER_MAX.saturating_sub(number);
    format!("{CHAIN}{:09}/{:03}", down / 1000, down % 1000)
}

pub(crate) fn record_number(name: &str) -> Option<u64> {
    let down: u64 = name.strip_prefix(CHAIN)?.replace('/', "").parse().ok()?;
    let number = NUMBER_MAX.checked_sub(down)?;
    (number > 0 && record(number) == name).then_some(number)
}

/// The data objects of one point or base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Upload {
    /// [`POINTS`] or [`BASES`].
    pub(crate) prefix: &'static str,
    /// When it began: the head's number for a point, and the time for a base. This tells when it can no
    /// longer be recorded.
    pub(crate) start: u64,
    pub(crate) cluster: u64,
    pub(crate) id: u64,
}

impl Upload {
    pub(crate) fn name(&self) -> String {
        let Self {
            prefix,
            start,
            cluster,
            id,
        } = self;
        match *prefix {
            POINTS => format!(
                "{prefix}{:09}/{:03}-{cluster:016x}-{id:016x}",
                start / 1000,
                start % 1000
            ),
            _ => format!("{prefix}{start:020}-{cluster:016x}-{id:016x}"),
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let prefix = [POINTS, BASES]
            .into_iter()
            .find(|prefix| name.starts_with(prefix))?;
        let mut parts = name[prefix.len()..].split('-');
        let upload = Self {
            prefix,
            start: parts.next()?.replace('/', "").parse().ok()?,
            cluster: u64::from_str_radix(parts.next()?, 16).ok()?,
            id: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        (upload.name() == name).then_some(upload)
    }

    pub(crate) fn of_object(name: &str) -> Option<Self> {
        let (upload, part) = name.rsplit_once('.')?;
        part.parse::<u32>().ok().and_then(|_| Self::parse(upload))
    }
}

pub(crate) fn data_object(upload: &str, part: u32) -> String {
    format!("{upload}.{part:06}")
}
