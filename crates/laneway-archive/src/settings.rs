//! The `[archive]` settings, and the store that they name.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;

use crate::chain::Chain;
use crate::error::Error;
use crate::key::Key;
use crate::store::{FileStore, S3Store, Store};

const SETTING_FILE_BYTES_MAX: u64 = 1 << 20;
/// S3 allows 1,024 bytes for a whole name.
const PREFIX_BYTES_MAX: usize = 800;

/// Where the archive is, and how it is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    /// `s3://bucket/prefix` or `file:///path`.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub interval: Duration,
    pub base_every: Duration,
    /// `None` deletes nothing.
    pub retain: Option<Duration>,
    pub hold_bytes_max: u64,
}

enum Location {
    Directory(PathBuf),
    Bucket { bucket: String, prefix: String },
}

impl ArchiveSettings {
    /// With the defaults.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            endpoint: None,
            region: None,
            ca_file: None,
            credentials_file: None,
            key_file: None,
            interval: Duration::from_secs(5),
            base_every: Duration::from_hours(24),
            retain: Some(Duration::from_hours(7 * 24)),
            hold_bytes_max: 4 << 30,
        }
    }

    /// Reads the files that the settings name. It does not contact the store.
    pub fn open(&self) -> Result<Chain, Error> {
        let key = match &self.key_file {
            Some(file) => Some(Key::new(&read_setting("archive.key_file", file)?)?),
            None => None,
        };
        Ok(Chain::new(self.store()?, key))
    }

    /// The store alone, without the objects' format.
    pub fn store(&self) -> Result<Arc<dyn Store>, Error> {
        let location =
            locate(&self.url).map_err(|why| Error::Settings(format!("archive.url must be {why}")))?;
        Ok(match location {
            Location::Directory(root) => Arc::new(FileStore::new(root)),
            Location::Bucket { bucket, prefix } => Arc::new(S3Store::new(self, bucket, prefix)?),
        })
    }

    /// Like the other checks, its error describes a valid value. It does not quote this one, which may hold a
    /// password.
    pub fn check_url(url: &str) -> Result<(), &'static str> {
        locate(url).map(drop)
    }

    pub fn check_endpoint(endpoint: &str) -> Result<(), &'static str> {
        let url = (Url::parse(endpoint).ok())
            .filter(|url| ["http", "https"].contains(&url.scheme()))
            .ok_or("a URL such as https://s3.example.com")?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err("without credentials, which belong in archive.credentials_file");
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err("without a query or a fragment");
        }
        Ok(())
    }

    pub fn check_region(region: &str) -> Result<(), &'static str> {
        if is_name(region, b"-_") {
            return Ok(());
        }
        Err("a name such as eu-west-1")
    }
}

fn locate(url: &str) -> Result<Location, &'static str> {
    const FORMS: &str = "s3://bucket/prefix or file:///absolute/path";
    let (scheme, rest) = url.trim().split_once("://").ok_or(FORMS)?;
    if scheme.eq_ignore_ascii_case("file") {
        let url = Url::parse(url).ok();
        let url = url.filter(|url| url.query().is_none() && url.fragment().is_none());
        let path = url.and_then(|url| url.to_file_path().ok());
        return path
            .filter(|path| path.parent().is_some())
            .map(Location::Directory)
            .ok_or(FORMS);
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !scheme.eq_ignore_ascii_case("s3") {
        return Err(FORMS);
    }
    if !is_name(bucket, b"-_.") || bucket.starts_with('.') {
        return Err(
            "s3://bucket/prefix; a host belongs in archive.endpoint, and credentials in archive.credentials_file",
        );
    }
    let parts = prefix.split('/').filter(|part| !part.is_empty());
    if prefix.len() > PREFIX_BYTES_MAX
        || prefix.contains(|c: char| c.is_control() || c == '?' || c == '#')
        || parts.clone().any(|part| part == "." || part == "..")
    {
        return Err("a prefix of at most 800 bytes, without `?`, `#`, or `.` and `..` as folders");
    }
    Ok(Location::Bucket {
        bucket: bucket.to_owned(),
        prefix: parts.flat_map(|part| [part, "/"]).collect(),
    })
}

fn is_name(text: &str, punctuation: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    (1..=255).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn read_setting(setting: &str, path: &Path) -> Result<Vec<u8>, Error> {
    let error = |why: String| Error::Settings(format!("{setting}: cannot read {}: {why}", path.display()));
    let mut content = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SETTING_FILE_BYTES_MAX + 1).read_to_end(&mut content))
        .map_err(|why| error(why.to_string()))?;
    if content.len() as u64 > SETTING_FILE_BYTES_MAX {
        return Err(error("it is larger than 1 MiB".to_owned()));
    }
    Ok(content)
}

/// Decodes UTF-8, or the UTF-16 that Windows writes. Drops a byte order mark.
pub(crate) fn decode_text(bytes: &[u8]) -> Option<String> {
    let encoding = match bytes {
        [0xff, 0xfe, ..] | [_, 0, _, 0, ..] => encoding_rs::UTF_16LE,
        [0xfe, 0xff, ..] | [0, _, 0, _, ..] => encoding_rs::UTF_16BE,
        _ => encoding_rs::UTF_8,
    };
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes)?;
    Some(text.trim_start_matches('\u{feff}').to_owned())
}

/// Reads a text file. `setting` is the name that an error gives it.
pub(crate) fn read_text(setting: &str, path: &Path) -> Result<String, Error> {
    let bytes = read_setting(setting, path)?;
    // A comment may be in a legacy encoding.
    Ok(decode_text(&bytes).unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned()))
}
