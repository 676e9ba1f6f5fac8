//! `--ca-file`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use laneway_client::Client;

use crate::config::values::unquoted;

const CA_FILE_BYTES_MAX: u64 = 1 << 20;

/// A client of `url`. With a CA file it uses HTTPS only, so that a forgotten scheme cannot expose a token.
pub(super) fn client(url: &str, ca_file: Option<&Path>) -> Result<Client> {
    let url = unquoted(url);
    let Some(path) = ca_file else {
        return Ok(Client::new(url)?);
    };
    let scheme = if url.contains("://") { "" } else { "https://" };
    let url = format!("{scheme}{url}");
    ensure!(
        !url.to_ascii_lowercase().starts_with("http://"),
        "--ca-file and LANEWAY_CA_FILE need an https:// URL, not {url}"
    );
    let mut pem = Vec::new();
    File::open(path)
        .and_then(|file| file.take(CA_FILE_BYTES_MAX).read_to_end(&mut pem))
        .with_context(|| format!("cannot read {}", path.display()))?;
    let pem = crate::config::decode(&pem).unwrap_or_else(|| String::from_utf8_lossy(&pem).into_owned());
    Client::new(&url)?
        .with_ca_certificates(&pem)
        .with_context(|| format!("{} has no valid PEM certificates", path.display()))
}
