//! The tyo-mq listener's setup, from `[tyo]` and the environment.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use laneway_tyo::{ACK_TIMEOUT_RANGE, AuthSettings, BUFFERS_BYTES_MIN, Options};

use super::check::{Checker, count, quoted};
use super::raw::RawTyo;
use super::{ConfigError, values};
use crate::flags;
use crate::run::absolute;

pub(crate) const ADMIN_TOKEN_VARIABLE: &str = "TYO_MQ_ADMIN_TOKEN";
const SETTINGS_FILE_VARIABLE: &str = "TYO_MQ_SETTINGS_FILE";

#[derive(Clone, Debug)]
pub(crate) struct TyoSetup {
    pub(crate) listen: SocketAddr,
    pub(crate) options: Options,
}

impl TyoSetup {
    /// `None` if the listener is off.
    pub(super) fn load(raw: &RawTyo, checker: &Checker<'_>) -> Result<Option<Self>, ConfigError> {
        if raw.listen.is_empty() {
            return Ok(None);
        }
        let listen = values::listen_address(&raw.listen)
            .map_err(|wanted| checker.refusal("tyo.listen", quoted(&raw.listen), wanted))?;
        let mut options = Options::default();
        options.ack_timeout = Duration::from_millis(raw.ack_timeout_ms);
        if !ACK_TIMEOUT_RANGE.contains(&options.ack_timeout) {
            return Err(checker.refusal("tyo.ack_timeout_ms", raw.ack_timeout_ms, "1 ms to 6 h"));
        }
        checker.at_least("tyo.connections_max", count(raw.connections_max), 1)?;
        options.connections_max = raw.connections_max;
        checker.at_least(
            "tyo.buffers_bytes_max",
            count(raw.buffers_bytes_max),
            count(BUFFERS_BYTES_MIN),
        )?;
        options.buffers_bytes_max = raw.buffers_bytes_max;
        let (key, file) = match variable(SETTINGS_FILE_VARIABLE).filter(|_| raw.settings_file.is_empty()) {
            Some(file) => (
                SETTINGS_FILE_VARIABLE,
                absolute(Path::new(&file)).display().to_string(),
            ),
            None => ("tyo.settings_file", raw.settings_file.clone()),
        };
        if !file.is_empty() {
            options.auth = AuthSettings::from_json(&checker.read(key, &file)?).map_err(|error| {
                checker.refusal(key, quoted(&file), format!("JSON with an auth block ({error})"))
            })?;
        }
        // Ignoring this would leave a migrated deployment open.
        if let Some(value) = variable("TYO_MQ_AUTH_ENABLED")
            && !["0", "false"].contains(&value.to_lowercase().as_str())
            && !options.auth.is_enabled()
        {
            return Err(checker.refusal(
                "TYO_MQ_AUTH_ENABLED",
                quoted(&value),
                "replaced by auth.enabled in the settings file",
            ));
        }
        if let Some(token) = variable(ADMIN_TOKEN_VARIABLE) {
            options.auth.add_admin_token(flags::token(&token));
        }
        Ok(Some(Self { listen, options }))
    }

    pub(crate) fn dev(listen: Option<SocketAddr>, ack_timeout_ms: u64) -> Result<Option<Self>, ConfigError> {
        let raw = RawTyo {
            listen: listen.map(|address| address.to_string()).unwrap_or_default(),
            ack_timeout_ms,
            ..RawTyo::default()
        };
        Self::load(
            &raw,
            &Checker {
                path: Path::new("laneway dev"),
            },
        )
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
