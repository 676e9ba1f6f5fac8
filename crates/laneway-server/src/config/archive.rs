//! The `[archive]` table.

use std::time::Duration;

use laneway_archive::ArchiveSettings;

use super::check::{Checker, quoted};
use super::raw::RawArchive;
use super::values::Unit;
use super::{ConfigError, Sources};

const HOUR: u64 = 3600;
const YEAR: u64 = 365 * 24 * HOUR;

impl Sources {
    /// Checks only this table, so that reading an archive needs none of a node's other files.
    pub(crate) fn archive(&self) -> Result<Option<ArchiveSettings>, ConfigError> {
        let path = self.node_file();
        let merged = self.merge();
        merged
            .and_then(|merged| settings(&merged.node.archive, &Checker { path }))
            .map_err(|error| self.attribute(error))
    }
}

pub(super) fn settings(
    raw: &RawArchive,
    checker: &Checker<'_>,
) -> Result<Option<ArchiveSettings>, ConfigError> {
    let duration = |key, text: &str, seconds_max, wanted: &str| match Unit::Millis.parse(text) {
        // A bare number has no obvious unit, and too short a `retain` deletes data.
        Ok(ms) if (1000..=seconds_max * 1000).contains(&ms) && text.contains(char::is_alphabetic) => {
            Ok(Duration::from_millis(ms))
        }
        _ => Err(checker.refusal(key, quoted(text), format!("a duration with a unit, {wanted}"))),
    };
    let interval = duration("archive.interval", &raw.interval, HOUR, "from 1s to 1h")?;
    let base_every = duration("archive.base_every", &raw.base_every, YEAR, "from 1s to 365d")?;
    let retain = (!raw.retain.trim().eq_ignore_ascii_case("forever"))
        .then(|| {
            duration(
                "archive.retain",
                &raw.retain,
                100 * YEAR,
                "from 1s, or \"forever\"",
            )
        })
        .transpose()?;
    checker.at_least("archive.hold_bytes_max", raw.hold_bytes_max, 1)?;
    if raw.url.trim().is_empty() {
        return Ok(None);
    }
    let text = |key, text: &str, check: fn(&str) -> Result<(), &'static str>| match text.trim() {
        "" => Ok(None),
        text => check(text)
            .map(|()| Some(text.to_owned()))
            .map_err(|wanted| checker.refusal(key, quoted(&without_secrets(text)), wanted)),
    };
    let file = |key, file: &str| (!file.is_empty()).then(|| checker.resolve(key, file)).transpose();
    let settings = ArchiveSettings {
        url: text("archive.url", &raw.url, ArchiveSettings::check_url)?.unwrap_or_default(),
        endpoint: text("archive.endpoint", &raw.endpoint, ArchiveSettings::check_endpoint)?,
        region: text("archive.region", &raw.region, ArchiveSettings::check_region)?,
        ca_file: file("archive.ca_file", &raw.ca_file)?,
        credentials_file: file("archive.credentials_file", &raw.credentials_file)?,
        key_file: file("archive.key_file", &raw.key_file)?,
        interval,
        base_every,
        retain,
        hold_bytes_max: raw.hold_bytes_max,
    };
    match settings.open() {
        Ok(_) => Ok(Some(settings)),
        Err(error) => Err(checker.refusal(
            "archive.url",
            quoted(&settings.url),
            format!("usable, but {error}"),
        )),
    }
}

fn without_secrets(url: &str) -> String {
    let url = match url.rsplit_once('@') {
        Some((_, host_and_path)) => format!("...@{host_and_path}"),
        None => url.to_owned(),
    };
    match url.split_once('?') {
        Some((before, _)) => format!("{before}?..."),
        None => url,
    }
}
