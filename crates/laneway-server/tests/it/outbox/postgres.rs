//! PostgreSQL and PgBouncer from Debian's packages, on free loopback ports and in a temporary folder.

use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Weak};

use laneway_rig::{Process, Signal, WAIT_MAX, free_port};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage};

use crate::broker::eventually;
use crate::deployed::run;

pub(super) const PASSWORD: &str = "test-password";
/// [`PASSWORD`], hashed in two rounds. With the usual 4,096, each login of a debug build costs 0.1 s.
pub(super) const VERIFIER: &str = "SCRAM-SHA-256$2:c2FsdA==$/nkOnbfD+N3plJ0T5NUzKrjSZ0I5Y0n70NvNN5lvz9Q=:\
    aAwlplth/W6dZmPGrmHn5aOSFsF7psI6euhDSg3N7XA=";
const PGBOUNCER: &str = "/usr/sbin/pgbouncer";

/// Both servers refuse to run as root.
const NOBODY: u32 = 65_534;

/// A new data directory to copy, which is cheaper than `initdb`. The last server that uses it deletes it.
static TEMPLATE: Mutex<Weak<TempDir>> = Mutex::new(Weak::new());

pub(super) fn url(port: u16) -> String {
    format!("postgres://postgres:{PASSWORD}@127.0.0.1:{port}/postgres")
}

pub(super) struct Postgres {
    server: Option<Process>,
    pub(super) programs: PathBuf,
    user: Option<u32>,
    pub(super) port: u16,
    pub(super) dir: TempDir,
    template: Option<Arc<TempDir>>,
}

impl Postgres {
    /// `None` if the packages are not installed, which is an error if `REQUIRE_POSTGRES` is set.
    pub(super) fn start() -> Option<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
        let programs = versions.map(|version| version.unwrap().path().join("bin"));
        let programs = programs.filter(|bin| bin.join("initdb").exists()).max();
        let Some(programs) = programs.filter(|_| Path::new(PGBOUNCER).exists()) else {
            let problem = "the packages postgresql and pgbouncer are not installed";
            assert!(std::env::var_os("REQUIRE_POSTGRES").is_none(), "{problem}");
            // The test harness would hide what `eprintln!` writes.
            let mut stderr = std::io::stderr();
            writeln!(stderr, "skipped an outbox test: {problem}").unwrap();
            return None;
        };
        let mut postgres = Self {
            server: None,
            programs,
            user: rustix::process::geteuid().is_root().then_some(NOBODY),
            port: free_port().unwrap(),
            // Another user may not be able to enter TMPDIR.
            dir: tempfile::tempdir_in("/tmp").unwrap(),
            template: None,
        };
        chown(postgres.dir.path(), postgres.user, postgres.user).unwrap();
        let (template, mut copy) = (postgres.template(), postgres.command(Path::new("/bin/cp")));
        run(copy.arg("-a").arg(template.path()).arg("data")).unwrap();
        postgres.template = Some(template);
        postgres.resume(&[]);
        Some(postgres)
    }

    fn template(&self) -> Arc<TempDir> {
        let mut shared = TEMPLATE.lock();
        shared.upgrade().unwrap_or_else(|| {
            let dir = Arc::new(tempfile::tempdir_in("/tmp").unwrap());
            chown(dir.path(), self.user, self.user).unwrap();
            self.write("password", VERIFIER);
            let options = "-U postgres -A scram-sha-256 --pwfile password -E UTF8 --no-locale --no-sync -D";
            let mut initdb = self.command(&self.programs.join("initdb"));
            run(initdb.args(options.split(' ')).arg(dir.path())).unwrap();
            *shared = Arc::downgrade(&dir);
            dir
        })
    }

    /// Starts the server with further settings, and waits until it takes connections.
    pub(super) fn resume(&mut self, settings: &[&str]) {
        let mut command = self.command(&self.programs.join("postgres"));
        command.args([
            "-D",
            "data",
            "-h",
            "127.0.0.1",
            "-k",
            "",
            "-F",
            "-p",
            &self.port.to_string(),
        ]);
        for setting in ["shared_buffers=32MB", "autovacuum=off"].iter().chain(settings) {
            command.args(["-c", setting]);
        }
        let server = Process::spawn(&mut command, &self.dir.path().join("postgres.log")).unwrap();
        let url = url(self.port);
        self.server
            .insert(server)
            .wait_until("PostgreSQL", |_| Session::open(&url).ok())
            .unwrap();
    }

    /// Ends every process of the server at once, without a checkpoint. Unlike SIGKILL, that leaves no
    /// orphans.
    pub(super) fn crash(&mut self) {
        if let Some(mut server) = self.server.take()
            && server.signal(Signal::QUIT).is_ok()
        {
            server.wait_for_exit(WAIT_MAX).unwrap();
        }
    }

    /// Starts a pooler in transaction mode that resets a server connection after each transaction. Returns
    /// its URL too.
    pub(super) fn pgbouncer(&self) -> (Process, String) {
        let port = free_port().unwrap();
        self.write("users.txt", &format!("\"postgres\" \"{PASSWORD}\"\n"));
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\npool_mode = transaction\n\
             server_round_robin = 1\nserver_reset_query_always = 1\n",
            self.port
        );
        self.write("pgbouncer.ini", &settings);
        let log = self.dir.path().join("pgbouncer.log");
        let mut pooler =
            Process::spawn(self.command(Path::new(PGBOUNCER)).arg("pgbouncer.ini"), &log).unwrap();
        pooler
            .wait_until("PgBouncer", |_| Session::open(&url(port)).ok())
            .unwrap();
        (pooler, url(port))
    }

    /// Writes a file that only the servers' user can read.
    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        chown(&path, self.user, self.user).unwrap();
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().current_dir(self.dir.path());
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// A connection whose calls block.
pub(super) struct Session {
    client: Client,
    runtime: Runtime,
}

impl Session {
    pub(super) fn open(url: &str) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (client, connection) = runtime.block_on(tokio_postgres::connect(url, NoTls))?;
        runtime.spawn(connection);
        Ok(Self { client, runtime })
    }

    /// Returns the first column of each row.
    pub(super) fn try_run(&self, sql: &str) -> Result<Vec<String>, Error> {
        let messages = self.runtime.block_on(self.client.simple_query(sql))?;
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(first).collect())
    }

    #[track_caller]
    pub(super) fn run(&self, sql: &str) -> Vec<String> {
        self.try_run(sql).unwrap()
    }

    /// Waits until an SQL expression is true.
    #[track_caller]
    pub(super) fn until(&self, condition: &str) {
        eventually(|| (self.run(&format!("SELECT {condition}")) == ["t"]).then_some(()));
    }
}
