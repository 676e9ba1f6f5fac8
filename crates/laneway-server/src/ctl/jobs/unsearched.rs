//! The jobs that a search by `--arguments` could not read in full.

/// The sum over batches. A count is `None` if its node has not said, and then so is the sum.
pub(super) fn add(sum: Option<u64>, batch: Option<u64>) -> Option<u64> {
    Some(sum? + batch?)
}

/// What to tell the user about a search by arguments, unless it was complete.
pub(super) fn problem(unsearched: Option<u64>) -> Option<String> {
    match unsearched {
        Some(0) => None,
        Some(count) => Some(format!(
            "{count} more job(s) may match, but only the first 4 KiB of their arguments could be searched: the rest can be read only while a job is open or a dead letter, and only from feature level 10"
        )),
        None => Some(
            "more jobs may match, because a node older than 0.10 searched only the first 4 KiB of their arguments"
                .to_owned(),
        ),
    }
}
