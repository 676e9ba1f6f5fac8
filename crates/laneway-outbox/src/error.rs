//! Why a command or a round failed.

use std::error::Error as _;
use std::io;

use laneway_client::LanewayError;
use tokio_postgres::error::SqlState;

use crate::row_security::ADVICE;

/// Its text never has the database's URL, which may hold a password.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use the database's settings: {0}")]
    Url(String),
    #[error("database: {}", describe(.0))]
    Database(tokio_postgres::Error),
    #[error("database: it asks for a password, but the URL and PGPASSWORD have none, and {0}")]
    NoPassword(String),
    #[error("{second} (without TLS, after a first attempt got: {first})")]
    WithoutTls { first: String, second: Box<Error> },
    #[error("database: no server suits target_session_attrs; the last one {0}")]
    WrongServer(&'static str),
    #[error("database: row-level security {0} of the outbox; {advice}", advice = ADVICE)]
    RowSecurity(&'static str),
    #[error("database: row-level security, a trigger or a rule keeps the relay from {action} row {id}; {advice}", advice = ADVICE)]
    RowKept { action: &'static str, id: i64 },
    #[error("the database did not respond in time")]
    Timeout,
    #[error("broker: {0}; check LANEWAY_URL and LANEWAY_TOKEN")]
    Broker(LanewayError),
    #[error("cannot listen on {0}: {1}")]
    Listen(std::net::SocketAddr, io::Error),
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Database(error)
    }
}

impl Error {
    /// Whether the database has text that it cannot send as UTF-8.
    pub(crate) fn is_encoding(&self) -> bool {
        let codes = [
            SqlState::CHARACTER_NOT_IN_REPERTOIRE,
            SqlState::UNTRANSLATABLE_CHARACTER,
        ];
        matches!(self, Self::Database(error) if error.code().is_some_and(|code| codes.contains(code)))
    }

    /// Whether the database is away, starting or busy, rather than set up wrongly.
    pub(crate) fn is_transient(&self) -> bool {
        if let Self::WithoutTls { second, .. } = self {
            return second.is_transient();
        }
        let Self::Database(error) = self else {
            return matches!(self, Self::Timeout | Self::WrongServer(_));
        };
        if let Some(error) = error.as_db_error() {
            // PgBouncer has one code for all its errors.
            let is_denied = *error.code() == SqlState::PROTOCOL_VIOLATION
                && ["authentication failed", "no such"]
                    .iter()
                    .any(|text| error.message().contains(text));
            // The classes of credentials, missing databases and schemas, and missing tables and privileges.
            return !is_denied && !matches!(error.code().code().get(..2), Some("28" | "3D" | "3F" | "42"));
        }
        // A rejected certificate is reported as invalid data.
        let io = error
            .source()
            .and_then(|source| source.downcast_ref::<io::Error>());
        error.is_closed() || io.is_some_and(|error| error.kind() != io::ErrorKind::InvalidData)
    }
}

/// The driver's own text names only the kind of error.
pub(crate) fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) if *error.code() == SqlState::UNDEFINED_TABLE => {
            format!(
                "{}; create it with the SQL from `laneway outbox schema`",
                error.message()
            )
        }
        (Some(error), _) => error.message().to_owned(),
        (None, Some(source)) if source.to_string().starts_with("unsupported ") => {
            format!("{source}: the relay has passwords and certificates, but no GSSAPI, SSPI or OAuth")
        }
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}
