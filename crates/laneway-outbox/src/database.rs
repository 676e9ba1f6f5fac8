//! Connections to the database: which host, with which password, and with or without TLS.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::config::{ChannelBinding, LoadBalanceHosts, SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::{Error, describe};
use crate::parameters::{Parameters, find_password, unsupported};
use crate::tls;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const PORT_DEFAULT: u16 = 5432;

/// How to reach the database.
pub struct Database {
    /// What all hosts share.
    config: Config,
    hosts: Vec<Host>,
    target: Target,
    password_file: Option<PathBuf>,
    tls: MakeRustlsConnect,
}

#[derive(Debug, PartialEq, Eq)]
struct Host {
    /// A host name, an IP address, or the folder of a Unix socket.
    name: String,
    /// Used instead of looking the name up.
    address: Option<IpAddr>,
    port: u16,
}

/// The values of `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

const TARGETS: &[(&str, Target)] = &[
    ("any", Target::Any),
    ("read-write", Target::ReadWrite),
    ("read-only", Target::ReadOnly),
    ("primary", Target::Primary),
    ("standby", Target::Standby),
    ("prefer-standby", Target::PreferStandby),
];

impl Database {
    /// `text` is a connection string as for `psql`. `variable` reads the environment, which supplies what
    /// that lacks.
    pub fn new(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let parameters = Parameters::read(text, &variable);
        parameters.and_then(|given| Self::of(&given)).map_err(Error::Url)
    }

    fn of(parameters: &Parameters) -> Result<Self, String> {
        let (mut config, hosts) = (driver_config(parameters)?, hosts(parameters)?);
        let (mode, tls) = tls::connector(parameters, !hosts.iter().all(Host::is_socket))?;
        config.ssl_mode(mode);
        let target = parameters.choice("target_session_attrs", TARGETS)?;
        Ok(Self {
            config,
            hosts,
            target: target.unwrap_or(Target::Any),
            password_file: parameters.path("passfile", ".pgpass"),
            tls,
        })
    }

    /// Connects to the first host that suits, or fails with the error of the last.
    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        let mut hosts: Vec<_> = self.hosts.iter().enumerate().collect();
        if self.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            let random = RandomState::new();
            hosts.sort_by_key(|(index, _)| random.hash_one(index));
        }
        let passes = match self.target {
            Target::PreferStandby => vec![Target::Standby, Target::Any],
            target => vec![target],
        };
        // The driver limits only the opening of a socket, so a server that hangs after that would hide the
        // others.
        let limit = match self.config.get_connect_timeout() {
            Some(limit) if hosts.len() > 1 => limit.saturating_mul(2),
            _ => Duration::MAX,
        };
        let mut last = Error::Timeout;
        for target in passes {
            for (_, host) in &hosts {
                match timeout(limit, Box::pin(self.connect_if_suitable(host, target))).await {
                    Ok(Ok(connection)) => return Ok(connection),
                    Ok(Err(error)) => last = error,
                    Err(_) => last = Error::Timeout,
                }
            }
        }
        Err(last)
    }

    async fn connect_if_suitable(&self, host: &Host, target: Target) -> Result<Connection, Error> {
        let connection = self.log_in(host).await?;
        let is_read_only = "current_setting('transaction_read_only')::bool";
        let (condition, otherwise) = match target {
            Target::Any | Target::PreferStandby => return Ok(connection),
            Target::ReadWrite => (format!("NOT {is_read_only}"), "is read-only"),
            Target::ReadOnly => (is_read_only.to_owned(), "is not read-only"),
            Target::Primary => ("NOT pg_is_in_recovery()".to_owned(), "is a standby"),
            Target::Standby => ("pg_is_in_recovery()".to_owned(), "is not a standby"),
        };
        let query = format!("SELECT {condition}");
        if connection.client.query_typed_one(&query, &[]).await?.try_get(0)? {
            Ok(connection)
        } else {
            Err(Error::WrongServer(otherwise))
        }
    }

    async fn log_in(&self, host: &Host) -> Result<Connection, Error> {
        let mut config = self.config.clone();
        config.host(&host.name).port(host.port);
        if let Some(address) = host.address {
            config.hostaddr(address);
        }
        if host.is_socket() {
            config.ssl_mode(SslMode::Disable);
        }
        let mut why_no_password = None;
        if config.get_password().is_none() {
            match self.password_from_file(host) {
                Ok(password) => _ = config.password(password),
                Err(reason) => why_no_password = Some(reason),
            }
        }
        let explain = |error: tokio_postgres::Error| match &why_no_password {
            Some(reason) if describe(&error).ends_with("password missing") => {
                Error::NoPassword(reason.clone())
            }
            _ => error.into(),
        };
        let may_be_plain = config.get_ssl_mode() == SslMode::Prefer;
        match self.open(&config).await {
            Err(first) if may_be_plain && (is_ruled_out(&first) || is_tls_failure(&first)) => {
                let plain = self.open(config.ssl_mode(SslMode::Disable)).await;
                plain.map_err(|error| Error::WithoutTls {
                    first: describe(&first),
                    second: Box::new(explain(error)),
                })
            }
            result => result.map_err(explain),
        }
    }

    /// The file is read for each connection, so that a rotated password needs no restart.
    fn password_from_file(&self, host: &Host) -> Result<String, String> {
        let file = self.password_file.as_ref().ok_or("PGPASSFILE is not set")?;
        let user = self.config.get_user().unwrap_or_default();
        let database = self.config.get_dbname().unwrap_or(user);
        let name = if host.name == socket_folder() {
            "localhost"
        } else {
            &host.name
        };
        find_password(file, [name, &host.port.to_string(), database, user])
    }

    async fn open(&self, config: &Config) -> Result<Connection, tokio_postgres::Error> {
        let (client, connection) = Box::pin(config.connect(self.tls.clone())).await?;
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

impl Host {
    fn is_socket(&self) -> bool {
        self.address.is_none() && self.name.starts_with('/')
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

/// Whether `pg_hba.conf` refused this kind of connection. A wrong password has another code, and is not sent
/// again without TLS.
fn is_ruled_out(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

/// The driver shows the kind of an error only in its text.
fn is_tls_failure(error: &tokio_postgres::Error) -> bool {
    error.to_string().contains("TLS handshake")
}

/// Where libpq looks without a host: the folder of Linux distributions, or else that of PostgreSQL's own
/// builds.
fn socket_folder() -> &'static str {
    let packaged = "/var/run/postgresql";
    if Path::new(packaged).is_dir() {
        packaged
    } else {
        "/tmp"
    }
}

fn hosts(parameters: &Parameters) -> Result<Vec<Host>, String> {
    let [names, addresses, mut ports] = ["host", "hostaddr", "port"].map(|name| parameters.list(name));
    let count = names.len().max(addresses.len()).max(1);
    if ports.len() == 1 {
        ports = ports.repeat(count);
    }
    if [&names, &addresses, &ports]
        .iter()
        .any(|list| !list.is_empty() && list.len() != count)
    {
        return Err(
            "host, hostaddr and port must have the same number of items, or port only one".to_owned(),
        );
    }
    let host = |index: usize| {
        let [name, address, port] =
            [&names, &addresses, &ports].map(|list| list.get(index).copied().filter(|item| !item.is_empty()));
        let host = Host {
            name: name.or(address).unwrap_or_else(|| socket_folder()).to_owned(),
            address: (address.map(str::parse).transpose()).map_err(|_| "hostaddr must be an IP address")?,
            port: (port.map_or(Ok(PORT_DEFAULT), |port| port.trim().parse()))
                .map_err(|_| "port must be a number up to 65535")?,
        };
        if host.name.starts_with('@') {
            Err(unsupported("abstract Unix sockets", "a host that begins with @"))
        } else if host.is_socket() && parameters.get("requirepeer").is_some() {
            Err(unsupported("checking the server's user", "requirepeer"))
        } else {
            Ok(host)
        }
    };
    (0..count).map(host).collect()
}

fn driver_config(parameters: &Parameters) -> Result<Config, String> {
    let mut config = Config::new();
    match parameters.get("user") {
        Some(user) => config.user(user),
        None => config.user(whoami::username().map_err(|error| format!("no user is given: {error}"))?),
    };
    let name = ["application_name", "fallback_application_name"].map(|name| parameters.get(name));
    config.application_name(name[0].or(name[1]).unwrap_or("laneway-outbox"));
    if let Some(password) = parameters.get("password") {
        config.password(password);
    }
    if let Some(database) = parameters.get("dbname") {
        config.dbname(database);
    }
    if let Some(options) = parameters.get("options") {
        config.options(options);
    }
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    if let Some(binding) = parameters.choice("channel_binding", &bindings)? {
        config.channel_binding(binding);
    }
    let negotiations = [
        ("postgres", SslNegotiation::Postgres),
        ("direct", SslNegotiation::Direct),
    ];
    if let Some(negotiation) = parameters.choice("sslnegotiation", &negotiations)? {
        config.ssl_negotiation(negotiation);
    }
    let orders = [
        ("disable", LoadBalanceHosts::Disable),
        ("random", LoadBalanceHosts::Random),
    ];
    if let Some(order) = parameters.choice("load_balance_hosts", &orders)? {
        config.load_balance_hosts(order);
    }
    set_socket_options(&mut config, parameters)?;
    Ok(config)
}

fn set_socket_options(config: &mut Config, parameters: &Parameters) -> Result<(), String> {
    // Zero and less ask for the default.
    let positive = |name: &str| {
        let number = parameters.number::<i32>(name)?.filter(|number| *number > 0);
        Ok::<_, String>(number.map(i32::unsigned_abs))
    };
    let seconds = |number: u32| Duration::from_secs(number.into());
    config.connect_timeout(positive("connect_timeout")?.map_or(CONNECT_TIMEOUT_DEFAULT, seconds));
    config.keepalives(parameters.number::<i32>("keepalives")? != Some(0));
    if let Some(idle) = positive("keepalives_idle")? {
        config.keepalives_idle(seconds(idle));
    }
    if let Some(interval) = positive("keepalives_interval")? {
        config.keepalives_interval(seconds(interval));
    }
    if let Some(count) = positive("keepalives_count")? {
        config.keepalives_retries(count);
    }
    if let Some(millis) = positive("tcp_user_timeout")? {
        config.tcp_user_timeout(Duration::from_millis(millis.into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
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
            (
                "postgresql+psycopg://app:secret@db/shop?a=b",
                "expected postgres://",
            ),
            ("host=db password=my secret user=app", "expected postgres://"),
            ("host=db password='secret", "no closing quote"),
            ("postgres://app:a@secret@db/shop", "%40"),
            ("postgres://app:a@b?secret@db/shop?a=b", "%40"),
            ("postgres://app:secret@db:x/shop", "port"),
            ("postgres://app:secret/shop", "port"),
            ("host=a,b port=1,2,3 password=secret", "same number"),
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
            ("host=db scram_client_key=secret", "does not support SCRAM keys"),
            ("host=db require_auth=scram-sha-256", "require_auth"),
            ("host=db sslcertmode=require", "sslcertmode"),
        ] {
            let error = Database::new(url, |_| None).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
