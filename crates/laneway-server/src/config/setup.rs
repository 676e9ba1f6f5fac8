//! Everything that a node is started with, loaded from its files.

use std::path::Path;

use laneway_archive::ArchiveSettings;
use laneway_client::Downloader;
use laneway_http::HttpSettings;
use laneway_node::{FeatureLevel, NodeSettings};
use laneway_webhook::AddressPolicy;

use super::check::{self, Checker, count, quoted};
use super::settings::{RawHttpSettings, RawSettings, RawTracing, RawWebhooks};
use super::sources::{Merged, Sources};
use super::tls::TlsModes;
use super::tyo::TyoSetup;
use super::{Config, ConfigError, jwt, keys};
use crate::logging;
use crate::otlp;
use crate::run::absolute;

/// A [`Config`] and the settings that it has no fields for.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) config: Config,
    /// What SIGHUP reads again. `laneway dev` has none.
    pub(crate) sources: Option<Sources>,
    pub(crate) node: NodeSettings,
    pub(crate) http: HttpSettings,
    pub(crate) tyo: Option<TyoSetup>,
    pub(crate) archive: Option<ArchiveSettings>,
    /// Set by `laneway standby`.
    pub(crate) standby: Option<crate::standby::StandbyMode>,
    /// Set by `laneway dev`: the node's end of the link to its controller.
    pub(crate) dev: Option<std::sync::Arc<std::os::unix::net::UnixStream>>,
    pub(crate) tls: TlsModes,
    pub(crate) tracing: Option<otlp::Options>,
    pub(crate) jwks: Option<Downloader>,
    pub(crate) log_level: String,
}

impl Setup {
    /// Reads a node file and every file that it names.
    pub(crate) fn load(node_file: &Path) -> Result<Self, ConfigError> {
        Self::from_sources(&Sources::file_only(node_file))
    }

    /// Merges and validates the settings, and reads every file that they name.
    pub(crate) fn from_sources(sources: &Sources) -> Result<Self, ConfigError> {
        Self::validate(sources).map_err(|error| sources.attribute(error))
    }

    fn validate(sources: &Sources) -> Result<Self, ConfigError> {
        let node_file = sources.node_file();
        let checker = Checker { path: node_file };
        let Merged {
            node: raw,
            settings,
            cluster,
            cluster_settings,
            cluster_file,
            node_text,
            ..
        } = sources.merge()?;
        let mut config = Config::check(&cluster, &cluster_file, &raw, node_file)?;
        config.node.encryption_keys = keys::load(node_file, &raw.encryption_key_file)?;
        config.http.auth = jwt::auth(&raw.http, &settings.http, &checker)?;
        if logging::parse_level(&settings.log_level).is_none() {
            let wanted = "error, warn, info, debug, trace, or a filter such as info,laneway_node=debug";
            return Err(checker.refusal("log_level", quoted(&settings.log_level), wanted));
        }
        let mut http = http_settings(&settings.http, &checker)?;
        http.webhook_addresses = webhook_addresses(&settings.webhooks, &checker)?;
        http.sqs = super::sqs::settings(&settings.sqs, &checker)?;
        let mut node = node_settings(&settings, &config.node.data_dir, &checker)?;
        node.defers_small_checkpoints = !sources.sets(&node_text, "storage.checkpoint_ms_max");
        let replicas = cluster_settings.replicas;
        Checker { path: &cluster_file }.within("replicas", replicas.into(), 0, 9)?;
        node.replicas = (replicas > 0).then_some(replicas);
        let prefix = cluster_settings.attribute_prefix;
        check::name("attribute_prefix", &prefix, &Checker { path: &cluster_file })?;
        if let Some(peers) = &mut config.node.peers {
            peers.fingerprint = super::peers::with_attribute_prefix(peers.fingerprint, &prefix);
        }
        node.attribute_prefix = prefix;
        let archive = super::archive::settings(&settings.archive, &checker)?;
        node.archive_hold_bytes_max = archive.as_ref().map(|archive| archive.hold_bytes_max);
        let setup = Self {
            archive,
            standby: None,
            dev: None,
            node,
            config,
            sources: Some(sources.clone()),
            http,
            tyo: TyoSetup::load(&settings.tyo, &checker)?,
            tracing: tracing_options(&settings.tracing, &checker)?,
            jwks: jwt::endpoint(&raw.http, &settings.http, &checker)?,
            log_level: settings.log_level,
            tls: TlsModes::OFF,
        };
        setup.with_tls(&settings.tls, &checker)
    }

    /// Names the authentication mode, for the log and `check-config`.
    pub(crate) fn authentication(&self) -> String {
        let jwt = match (&self.jwks, &self.config.http.auth) {
            (Some(endpoint), _) => format!("JWT, JWKS at {endpoint}"),
            (None, Some(auth)) => format!("JWT, {}", auth.describe_keys()),
            (None, None) if self.http.api_keys => return "API keys".to_owned(),
            (None, None) => return "off".to_owned(),
        };
        if self.http.api_keys {
            format!("API keys and {jwt}")
        } else {
            jwt
        }
    }
}

impl From<Config> for Setup {
    fn from(config: Config) -> Self {
        Self {
            sources: None,
            tyo: None,
            archive: None,
            standby: None,
            dev: None,
            node: NodeSettings::default(),
            http: default_http_settings(),
            tls: TlsModes::OFF,
            tracing: None,
            jwks: Downloader::new(&config.jwt_keys_url),
            log_level: String::new(),
            config,
        }
    }
}

fn node_settings(
    raw: &RawSettings,
    data_dir: &Path,
    checker: &Checker<'_>,
) -> Result<NodeSettings, ConfigError> {
    let mut settings = NodeSettings::default();
    settings.clock_jump_ms_max = raw.clock_jump_ms_max;
    checker.at_least(
        "limits.messages_in_flight_max",
        raw.limits.messages_in_flight_max,
        1,
    )?;
    settings.messages_in_flight_max = raw.limits.messages_in_flight_max;
    let entries = raw.limits.entries_in_flight_max;
    checker.within("limits.entries_in_flight_max", entries.into(), 1, 8)?;
    settings.entries_in_flight_max = entries;
    match FeatureLevel(raw.feature_level_max) {
        FeatureLevel(0) => {}
        level if level <= FeatureLevel::LATEST => settings.feature_level_max = level,
        level => {
            return Err(checker.refusal(
                "feature_level_max",
                level,
                format!("at most {}", FeatureLevel::LATEST),
            ));
        }
    }
    if raw.memory_bytes_max > 0 {
        checker.at_least("memory_bytes_max", raw.memory_bytes_max, 4 * 1024 * 1024)?;
        settings.memory_bytes_max = raw.memory_bytes_max;
    }
    settings.trust_local_keys = raw.trust_local_keys;
    if !raw.zone.is_empty() {
        check::name("zone", &raw.zone, checker)?;
        settings.zone = Some(raw.zone.clone());
    }
    let (key, file) = ("master_key_file", &raw.master_key_file);
    if !file.is_empty() {
        let path = checker.resolve(key, file)?;
        if absolute(&path).starts_with(absolute(data_dir)) {
            return Err(checker.refusal(
                key,
                quoted(file),
                "outside data_dir, so that a copy of the data reveals no secret",
            ));
        }
        settings.master_key = Some(keys::read_master_key(&path)?);
    } else if raw.http.api_keys {
        return Err(checker.refusal(key, quoted(file), "set when http.api_keys is true"));
    }
    Ok(settings)
}

fn default_http_settings() -> HttpSettings {
    let mut settings = HttpSettings::default();
    settings.dropped_log_lines = crate::logging::output::dropped_log_lines;
    settings
}

fn http_settings(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<HttpSettings, ConfigError> {
    let mut settings = default_http_settings();
    checker.at_least(
        "http.responses_bytes_max",
        count(raw.responses_bytes_max),
        1024 * 1024,
    )?;
    settings.responses_bytes_max = raw.responses_bytes_max;
    settings.api_keys = raw.api_keys;
    settings.omit_burst_for_old_clients = raw.omit_burst_for_old_clients;
    for origin in &raw.allowed_origins {
        let wanted = "a scheme, a host and an optional port, such as https://app.example.com, with no path or wildcard";
        let parsed = laneway_http::Origin::parse(origin)
            .ok_or_else(|| checker.refusal("http.allowed_origins", quoted(origin), wanted))?;
        settings.allowed_origins.push(parsed);
    }
    Ok(settings)
}

fn tracing_options(raw: &RawTracing, checker: &Checker<'_>) -> Result<Option<otlp::Options>, ConfigError> {
    if raw.endpoint.is_empty() {
        return Ok(None);
    }
    let wanted = "a URL such as http://127.0.0.1:4318, with any credentials in OTEL_EXPORTER_OTLP_HEADERS";
    let without_credentials = raw.endpoint.rsplit('@').next().unwrap_or_default();
    let options = otlp::Options::new(&raw.endpoint, &raw.service_name);
    options
        .map(Some)
        .ok_or_else(|| checker.refusal("tracing.endpoint", quoted(without_credentials), wanted))
}

fn webhook_addresses(raw: &RawWebhooks, checker: &Checker<'_>) -> Result<AddressPolicy, ConfigError> {
    let invalid =
        |key, range: &str| checker.refusal(key, quoted(range), "an IP address or a range such as 10.0.0.0/8");
    let mut policy = AddressPolicy::default();
    for range in &raw.allow {
        policy
            .allow(range)
            .map_err(|_| invalid("webhooks.allow", range))?;
    }
    for range in &raw.deny {
        policy.deny(range).map_err(|_| invalid("webhooks.deny", range))?;
    }
    Ok(policy)
}
