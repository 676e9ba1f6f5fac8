//! `laneway outbox`: the table's SQL, the relay, and the table's state.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use laneway_client::Cluster;
use laneway_outbox::{Database, Options, Table};

use crate::config::values::unquoted;
use crate::logging::{self, LogFormat};
use crate::run::Signals;
use crate::{ctl, flags};

#[derive(Debug, Args)]
pub(crate) struct OutboxArgs {
    /// The outbox table, as TABLE or SCHEMA.TABLE. Letter case matters.
    #[arg(
        long,
        global = true,
        env = "LANEWAY_OUTBOX_TABLE",
        default_value = "laneway_outbox"
    )]
    table: Table,
    #[command(subcommand)]
    command: OutboxCommand,
}

#[derive(Debug, Subcommand)]
enum OutboxCommand {
    /// Print the SQL that creates the table.
    #[command(after_help = "Example:\n  laneway outbox schema | psql \"$DATABASE_URL\"")]
    Schema,
    /// Send the table's rows to the broker that LANEWAY_URL, LANEWAY_TOKEN and LANEWAY_CA_FILE name.
    Relay(RelayArgs),
    /// Show the rows with an error, the age of the oldest row, and the queues that did not move within a
    /// second.
    Status(DatabaseArgs),
}

#[derive(Debug, Args)]
struct DatabaseArgs {
    /// A connection string as for psql, such as postgres://user:password@host:5432/database. PG* variables
    /// supply what it lacks, so postgres:// takes everything from them. Prefer the variable, because other
    /// users can see flags.
    #[arg(
        long,
        env = "LANEWAY_OUTBOX_DATABASE",
        hide_env_values = true,
        value_name = "URL"
    )]
    database: String,
}

#[derive(Debug, Args)]
struct RelayArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Pause after a batch that was not full, from 1ms to 1m.
    #[arg(long, env = "LANEWAY_OUTBOX_POLL", value_name = "DURATION", default_value = "50ms", value_parser = up_to_a_minute)]
    poll: Duration,
    /// Serve /livez, /readyz and /metrics on this address, without authentication.
    #[arg(long, env = "LANEWAY_OUTBOX_LISTEN", value_name = "ADDRESS", value_parser = flags::listen_address)]
    listen: Option<SocketAddr>,
    /// Format of the log on standard error. Set the level with LANEWAY_LOG.
    #[arg(long, value_enum, ignore_case = true, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
    /// How long a relay that hangs keeps the lock. Tests shorten it.
    #[arg(long, hide = true, default_value = "60s", value_parser = up_to_a_minute)]
    turn: Duration,
    /// Stops when standard input ends, so that the relay does not outlive the process at the other end.
    #[arg(long, hide = true)]
    until_input_ends: bool,
}

pub(crate) fn run(OutboxArgs { table, command }: OutboxArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let text = match command {
        OutboxCommand::Schema => table.schema(),
        OutboxCommand::Status(args) => runtime.block_on(laneway_outbox::status(&args.parse()?, &table))?,
        OutboxCommand::Relay(args) => return runtime.block_on(relay(args, table)),
    };
    ctl::printed(io::stdout().write_all(text.as_bytes()))
}

async fn relay(args: RelayArgs, table: Table) -> Result<()> {
    logging::install(args.log_format)?;
    let mut signals = Signals::watch(args.until_input_ends)?;
    let options = Options {
        database: args.database.parse()?,
        table,
        cluster: Cluster::from_env()?,
        poll: args.poll,
        turn: args.turn,
        listen: args.listen,
    };
    Ok(Box::pin(laneway_outbox::relay(options, signals.next())).await?)
}

impl DatabaseArgs {
    fn parse(&self) -> Result<Database> {
        let variable = |name: &str| match name {
            // Like libpq, this falls back to the user's account.
            "HOME" => std::env::home_dir()?.into_os_string().into_string().ok(),
            _ => std::env::var(name).ok().filter(|value| !value.is_empty()),
        };
        Ok(Database::new(unquoted(&self.database), variable)?)
    }
}

fn up_to_a_minute(text: &str) -> Result<Duration, String> {
    match flags::millis(text)? {
        millis @ 1..=60_000 => Ok(Duration::from_millis(millis.into())),
        _ => Err("expected 1ms to 1m".to_owned()),
    }
}
