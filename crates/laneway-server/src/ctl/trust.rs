//! The client for `--url` and `--ca-file`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use laneway_client::{Client, normalize_pem};

use crate::config::values::unquoted;

const CA_FILE_BYTES_MAX: u64 = 1 << 20;

/// A client that fails over among the addresses in `list`, in their order.
pub(super) fn client(list: &str, ca_file: Option<&Path>) -> Result<Client> {
    let mut pem = Vec::new();
    let mut urls = addresses(list);
    let first = node_client(urls.next().unwrap_or(list), ca_file, &mut pem)?;
    let others = urls.map(|url| node_client(url, ca_file, &mut pem));
    Ok(first.with_fallbacks(others.collect::<Result<_>>()?))
}

pub(super) fn addresses(list: &str) -> impl Iterator<Item = &str> {
    unquoted(list)
        .split(',')
        .map(unquoted)
        .filter(|url| !url.is_empty())
}

/// With a CA file it uses HTTPS only, so that a forgotten scheme cannot expose a token.
fn node_client(url: &str, ca_file: Option<&Path>, pem: &mut Vec<u8>) -> Result<Client> {
    let Some(path) = ca_file else {
        return Ok(Client::new(url)?);
    };
    let scheme = if url.contains("://") { "" } else { "https://" };
    let url = format!("{scheme}{url}");
    ensure!(
        !url.to_ascii_lowercase().starts_with("http://"),
        "--ca-file and LANEWAY_CA_FILE need an https:// URL, not {url}"
    );
    // The file may be a pipe, which can be read only once.
    if pem.is_empty() {
        File::open(path)
            .and_then(|file| file.take(CA_FILE_BYTES_MAX).read_to_end(pem))
            .with_context(|| format!("cannot read {}", path.display()))?;
    }
    Client::new(&url)?
        .with_ca_file(path, &normalize_pem(pem))
        .with_context(|| format!("{} has no valid PEM certificates", path.display()))
}
