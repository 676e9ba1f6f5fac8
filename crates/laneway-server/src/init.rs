//! `laneway init` and `laneway cert`: the files of a cluster with TLS and API keys.

mod layout;

use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use laneway_node::access::{MasterKey, initial_admin_token};
use laneway_node::{EncryptionKey, PARTITIONS_DEFAULT};
use laneway_tls::{Authority, KeyFiles, host_names};

use crate::config::raw::RawNodeFile;
use crate::config::{Setup, parse};
use crate::flags;
use crate::run::absolute;
use layout::Member;

const DAYS_DEFAULT: u16 = 365;

/// The names of `init --san`, one per line, which `cert` adds to every certificate.
const SAN_FILE: &str = "san.txt";

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// A new or empty directory.
    #[arg(value_parser = flags::path())]
    dir: PathBuf,
    /// Each node's host name or IP address, separated by commas.
    #[arg(long, visible_alias = "host", value_delimiter = ',', conflicts_with = "nodes")]
    hosts: Vec<String>,
    /// Number of nodes on this machine, instead of --hosts.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=16))]
    nodes: u16,
    /// Cluster name.
    #[arg(long, default_value = "laneway")]
    name: String,
    /// Initial number of partitions.
    #[arg(long, value_name = "P", default_value_t = PARTITIONS_DEFAULT, value_parser = value_parser!(u16).range(1..=1024))]
    partitions: u16,
    /// HTTP port. The peer port is 1000 higher, and nodes that share a host use the next ports.
    #[arg(long, default_value_t = 6632, value_parser = value_parser!(u16).range(1..=64_000))]
    port: u16,
    /// Further names for every certificate, such as a load balancer's. They are saved in san.txt.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    san: Vec<String>,
    /// Lifetime of the node certificates.
    #[arg(long, default_value_t = DAYS_DEFAULT, value_parser = value_parser!(u16).range(1..=3650))]
    days: u16,
}

#[derive(Debug, Args)]
pub(crate) struct CertArgs {
    /// The directory that holds ca.crt and ca.key.
    #[arg(value_parser = flags::path())]
    dir: PathBuf,
    /// Node number.
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    node: u16,
    /// The node's host names or IP addresses [default: those of its current certificate]. The names in
    /// san.txt are added.
    #[arg(long, visible_alias = "host", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Lifetime of the certificate.
    #[arg(long, default_value_t = DAYS_DEFAULT, value_parser = value_parser!(u16).range(1..=3650))]
    days: u16,
}

/// Validates everything before it writes the first file.
pub(crate) fn init(args: &InitArgs) -> Result<()> {
    let dir = absolute(&args.dir);
    let in_use = fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        !in_use,
        "{} is not empty: choose a new directory, or use laneway cert to add or renew a certificate",
        dir.display()
    );
    let local = vec!["127.0.0.1".to_owned(); args.nodes.into()];
    let members = layout::members(
        if args.hosts.is_empty() {
            &local
        } else {
            &args.hosts
        },
        args.port,
    )?;
    let cluster = layout::cluster_file(&args.name, args.partitions, &members);
    let source = Path::new("init");
    let probe = RawNodeFile {
        listen: "127.0.0.1:0".to_owned(),
        ..RawNodeFile::default()
    };
    Setup::check(&parse::cluster_file(source, &cluster)?, source, &probe, source)?;

    let (authority, ca) = Authority::generate(&args.name)?;
    let (master, encryption) = (EncryptionKey::random()?, EncryptionKey::random()?);
    let mut files = vec![
        (dir.join("ca.crt"), ca.cert.clone()),
        (dir.join("ca.key"), ca.key),
        (
            dir.join("admin.token"),
            initial_admin_token(&MasterKey::new(master.0)) + "\n",
        ),
    ];
    if !args.san.is_empty() {
        files.push((dir.join(SAN_FILE), args.san.join("\n") + "\n"));
    }
    let id = hex::encode(&EncryptionKey::random()?.0[..4]);
    for member in &members {
        let names = [&[member.host.to_string()], &args.san[..]].concat();
        let issued = authority.issue(member.node, &names, args.days)?;
        let own = [
            ("node.toml", member.node_file(&id)),
            ("cluster.toml", cluster.clone()),
            ("ca.crt", ca.cert.clone()),
            ("tls.crt", issued.cert),
            ("tls.key", issued.key),
            ("master.key", hex_line(&master)),
            ("encryption.key", hex_line(&encryption)),
        ];
        files.extend(own.map(|(name, text)| (node_dir(&dir, member.node).join(name), text)));
    }
    files.iter().try_for_each(|(path, text)| write(path, text))?;
    Ok(io::stdout().write_all(next_steps(&dir, &members, args.days).as_bytes())?)
}

pub(crate) fn cert(args: &CertArgs) -> Result<()> {
    let ca = KeyFiles {
        cert: args.dir.join("ca.crt"),
        key: args.dir.join("ca.key"),
    };
    let authority = Authority::open(&ca)?;
    let dir = node_dir(&args.dir, args.node);
    let cert = dir.join("tls.crt");
    let mut hosts = if args.hosts.is_empty() {
        ensure!(
            cert.exists(),
            "node {} has no certificate to renew: give its --hosts",
            args.node
        );
        // A copy of another node's certificate must not pass on that identity.
        host_names(&cert)?
            .into_iter()
            .filter(|name| !name.ends_with(".laneway.internal"))
            .collect()
    } else {
        args.hosts.clone()
    };
    hosts.extend(shared_names(&args.dir)?);
    let issued = authority.issue(args.node, &hosts, args.days)?;
    if !dir.join("ca.crt").exists() {
        write(&dir.join("ca.crt"), &fs::read_to_string(&ca.cert)?)?;
    }
    write(&dir.join("tls.key"), &issued.key)?;
    write(&cert, &issued.cert)?;
    Ok(writeln!(
        io::stdout(),
        "Wrote {} and tls.key, valid until {}. Copy both to the node; it needs no restart.",
        cert.display(),
        issued.expires.date()
    )?)
}

fn shared_names(dir: &Path) -> Result<Vec<String>> {
    let path = dir.join(SAN_FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let names = text.split([',', '\u{feff}']).flat_map(str::split_whitespace);
    Ok(names.map(str::to_owned).collect())
}

fn node_dir(dir: &Path, node: u16) -> PathBuf {
    dir.join(format!("node-{node}"))
}

fn hex_line(key: &EncryptionKey) -> String {
    hex::encode(key.0) + "\n"
}

/// Replaces a file atomically and durably. Secrets are private to their owner.
fn write(path: &Path, text: &str) -> Result<()> {
    let dir = path.parent().context("the file has no directory")?;
    let is_public = path
        .extension()
        .is_some_and(|kind| kind == "crt" || kind == "toml");
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    let replace = || {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(if is_public { 0o644 } else { 0o600 })
            .open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(dir)?.sync_all()
    };
    replace().with_context(|| format!("cannot write {}", path.display()))
}

fn next_steps(dir: &Path, members: &[Member], days: u16) -> String {
    let quoted = |file: &str| {
        format!(
            "'{}'",
            dir.join(file).display().to_string().replace('\'', r"'\''")
        )
    };
    let mut text =
        "Start every node. For another machine, copy only its node-N directory there; for the systemd unit, its content to /etc/laneway.\n\n".to_owned();
    for Member { node, host, .. } in members {
        let _ = writeln!(
            text,
            "  laneway serve --config {}  # on {host}",
            quoted(&format!("node-{node}/node.toml"))
        );
    }
    let url = |Member { host, port, .. }: &Member| format!("https://{host}:{port}");
    let urls = Vec::from_iter(members.iter().map(url)).join(",");
    format!(
        "{text}\nThen connect:\n\n  export LANEWAY_URL='{urls}'\n  export LANEWAY_CA_FILE={}\n  export LANEWAY_TOKEN=$(cat {})\n  laneway ctl keys list\n\n\
         Keep ca.key and admin.token private. Renew the certificates within {days} days with laneway cert.\n",
        quoted("ca.crt"),
        quoted("admin.token")
    )
}
