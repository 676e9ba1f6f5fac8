//! The database's URL, and connections to it.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::{Error, describe};
use crate::tls;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// How to reach the database.
pub struct Database {
    config: Config,
    tls: MakeRustlsConnect,
}

impl Database {
    /// `variable` reads the environment, where `PGPASSWORD`, `PGSSLMODE` and `PGSSLROOTCERT` supply what the URL lacks.
    pub fn new(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let url = url.trim();
        if !url.starts_with("postgres://") && !url.starts_with("postgresql://") {
            return Err(Error::Url(
                "expected postgres://user:password@host:5432/database".to_owned(),
            ));
        }
        // The rest of such a password would be taken for the host, and sent to a name server.
        if url.matches('@').count() > 1 {
            return Err(Error::Url("write an @ in a name or password as %40".to_owned()));
        }
        // The driver knows neither `sslrootcert` nor the modes that verify.
        let (url, mode) = take_parameter(url, "sslmode");
        let (url, root) = take_parameter(&url, "sslrootcert");
        let mut config: Config = url.parse().map_err(|error| Error::Url(describe(&error)))?;
        let (mode, tls) = tls::connector(
            mode.or_else(|| variable("PGSSLMODE")).as_deref(),
            root.or_else(|| variable("PGSSLROOTCERT")).as_deref(),
            variable("HOME").as_deref(),
        )
        .map_err(Error::Url)?;
        config.ssl_mode(mode);
        if let (None, Some(password)) = (config.get_password(), variable("PGPASSWORD")) {
            config.password(password);
        }
        if config.get_application_name().is_none() {
            config.application_name("laneway-outbox");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT_DEFAULT);
        }
        Ok(Self { config, tls })
    }

    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        let (client, connection) = Box::pin(self.config.connect(self.tls.clone())).await?;
        // When the connection fails, so does the client's next call.
        let task = tokio::spawn(connection).abort_handle();
        Ok(Connection { client, task })
    }
}

impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Database").finish_non_exhaustive()
    }
}

/// Dropping it closes the socket even if a response is outstanding, which ends its transaction.
pub(crate) struct Connection {
    pub(crate) client: Client,
    task: tokio::task::AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the URL without a query parameter, and that parameter's last value.
fn take_parameter(url: &str, name: &str) -> (String, Option<String>) {
    let host = url.find('@').unwrap_or(0);
    let Some(query) = url[host..].find('?').map(|at| host + at + 1) else {
        return (url.to_owned(), None);
    };
    let (mut kept, mut taken) = (Vec::new(), None);
    for pair in url[query..].split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some((key, value)) if key == name => {
                taken = Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
            }
            _ => kept.push(pair),
        }
    }
    (format!("{}{}", &url[..query], kept.join("&")), taken)
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::SslMode;

    use super::*;

    #[test]
    fn url_wins_over_variables() {
        let variable = |name: &str| match name {
            "PGPASSWORD" => Some("other".to_owned()),
            "PGSSLMODE" => Some("disable".to_owned()),
            _ => None,
        };
        let read = |url| Database::new(url, variable).unwrap().config;
        let config = read("postgres://app:a?b%40@db/shop?sslmode=require&application_name=x");
        assert_eq!(config.get_password(), Some(&b"a?b@"[..]));
        assert_eq!(
            (config.get_ssl_mode(), config.get_application_name()),
            (SslMode::Require, Some("x"))
        );
        let config = read("postgresql://app@db/shop");
        assert_eq!(
            (config.get_ssl_mode(), config.get_password()),
            (SslMode::Disable, Some(&b"other"[..]))
        );
    }

    #[test]
    fn errors_name_the_problem_and_not_the_password() {
        for (url, expected) in [
            ("host=db password=secret", "expected postgres://"),
            ("postgres://app:a@secret@db/shop", "%40"),
            ("postgres://app:secret@db:x/shop", "port"),
            (
                "postgres://app:secret@db/shop?schema=public",
                "unknown option `schema`",
            ),
            ("postgres://app:secret@db/shop?sslmode=on", "sslmode must be"),
            (
                "postgres://app:secret@db/shop?sslmode=verify-ca",
                "needs sslrootcert",
            ),
            (
                "postgres://app:secret@db/shop?sslmode=require&sslrootcert=system",
                "verify-full",
            ),
        ] {
            let error = Database::new(url, |_| None).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
