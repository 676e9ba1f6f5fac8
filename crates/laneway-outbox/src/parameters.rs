//! The connection parameters of libpq. The connection string wins over its service, and that over the `PG*`
//! variables.

mod password_file;
mod service_file;
mod syntax;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

pub(crate) use password_file::find_password;

/// Every parameter up to PostgreSQL 18, with its variable if it has one.
const KNOWN: &[(&str, &str)] = &[
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    ("replication", ""),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("scram_client_key", ""),
    ("scram_server_key", ""),
    ("service", "PGSERVICE"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslkeylogfile", ""),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
    // These change nothing, or matter only with a feature whose use gets an error of its own.
    ("client_encoding", ""),
    ("gssdelegation", ""),
    ("gsslib", ""),
    ("krbsrvname", ""),
    ("max_protocol_version", ""),
    ("oauth_client_id", ""),
    ("oauth_client_secret", ""),
    ("oauth_issuer", ""),
    ("oauth_scope", ""),
    ("sslcompression", ""),
    ("sslpassword", ""),
];

/// Ignoring one of these would make a connection that its user has ruled out. Each has the values that the
/// relay can honour.
const LIMITED: &[(&str, &[&str], &str)] = &[
    ("gssencmode", &["disable", "prefer"], "GSSAPI encryption"),
    ("min_protocol_version", &["3.0"], "protocols after 3.0"),
    (
        "replication",
        &["0", "false", "no", "off"],
        "replication connections",
    ),
    ("require_auth", &[], "a choice of authentication methods"),
    ("scram_client_key", &[], "SCRAM keys in place of a password"),
    ("scram_server_key", &[], "SCRAM keys in place of a password"),
    (
        "sslcertmode",
        &["allow", "disable"],
        "insisting on a client certificate",
    ),
    ("sslkeylogfile", &[], "logging TLS keys"),
];

/// The errors of its methods say what is wrong, and never quote a value, which could be part of a password.
pub(crate) struct Parameters {
    values: BTreeMap<&'static str, String>,
    home: Option<PathBuf>,
}

impl Parameters {
    /// `text` is a URL, a list of `keyword=value`, or a database's name. `variable` reads the environment.
    pub(crate) fn read(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mut parameters = Self {
            values: BTreeMap::new(),
            home: variable("HOME").map(PathBuf::from),
        };
        // In a connection string the last value wins, and in a service the first.
        for (name, value) in syntax::parse(text)?.into_iter().rev() {
            parameters.add(&name, value)?;
        }
        let service = parameters.values.get("service").cloned();
        if let Some(service) = service
            .or_else(|| variable("PGSERVICE"))
            .filter(|name| !name.is_empty())
        {
            for (name, value) in service_file::find(&service, variable)? {
                parameters.add(&name, value)?;
            }
        }
        for (name, name_of_variable) in KNOWN.iter().filter(|(_, name)| !name.is_empty()) {
            if let Some(value) = variable(name_of_variable) {
                parameters.add(name, value)?;
            }
        }
        if let Some(value) = variable("PGREQUIRESSL").filter(|value| value.starts_with('1')) {
            parameters.add("requiressl", value)?;
        }
        for (name, allowed, feature) in LIMITED {
            if parameters
                .get(name)
                .is_some_and(|value| !allowed.contains(&value))
            {
                return Err(unsupported(feature, name));
            }
        }
        Ok(parameters)
    }

    /// Keeps an earlier value.
    fn add(&mut self, name: &str, value: String) -> Result<(), String> {
        let (name, value) = match (name, value.as_str()) {
            ("requiressl", "1") | ("ssl", "true") => ("sslmode", "require".to_owned()),
            ("requiressl", "0") => ("sslmode", "prefer".to_owned()),
            // Release 0.4 took the driver's name for it.
            ("keepalives_retries", _) => ("keepalives_count", value),
            _ => (name, value),
        };
        let known = KNOWN.iter().find(|(known, _)| *known == name);
        let (name, _) = known.ok_or_else(|| format!("unknown option `{}`", name.escape_debug()))?;
        self.values.entry(*name).or_insert(value);
        Ok(())
    }

    /// An empty value asks for the default.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let value = self.values.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        self.get(name)
            .into_iter()
            .flat_map(|text| text.split(','))
            .collect()
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let number = self.get(name).map(|text| text.trim().parse()).transpose();
        number.map_err(|_| format!("{name} must be a whole number"))
    }

    /// The meaning of the parameter's word.
    pub(crate) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(given) = self.get(name) else {
            return Ok(None);
        };
        match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(given)) {
            Some((_, meaning)) => Ok(Some(*meaning)),
            None => {
                let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
                Err(format!("{name} must be one of {}", words.join(", ")))
            }
        }
    }

    /// The file that the parameter names, or else `default` in the home folder.
    pub(crate) fn path(&self, name: &str, default: &str) -> Option<PathBuf> {
        let given = self.get(name).map(PathBuf::from);
        given.or_else(|| Some(self.home.as_ref()?.join(default)))
    }
}

pub(crate) fn unsupported(feature: &str, parameter: &str) -> String {
    format!("the relay does not support {feature}, which {parameter} asks for")
}
