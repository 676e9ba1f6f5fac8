//! The same connection strings and variables, given to `psql` and to the relay.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use laneway_rig::free_port;
use tempfile::TempDir;

use self::Expected::{Fails, Lacks, Newer, Primary, Standby};
use super::postgres::{self, PASSWORD, Postgres, Session};
use crate::broker::laneway;
use crate::deployed::run;

#[derive(Clone, Copy, Debug)]
enum Expected {
    /// Both connect to this server.
    Primary,
    Standby,
    /// Neither connects, and the relay says this.
    Fails(&'static str),
    /// Only `psql` connects, and the relay says this.
    Lacks(&'static str),
    /// The relay connects. An older `psql` does not know the parameter.
    Newer,
}

/// Variables, a connection string, and the result. `Site::expand` fills in what begins with `$`.
type Form = (&'static str, &'static str, Expected);

#[rustfmt::skip]
const SYNTAX: &[Form] = &[
    ("", "$URL", Primary),
    ("", "postgresql://postgres:$PW@127.0.0.1:$PORT", Primary),
    ("", "postgres:///postgres?host=127.0.0.1&port=$PORT&user=postgres&password=$PW", Primary),
    ("", "postgres://127.0.0.1:$CLOSED/other?port=$PORT&dbname=postgres&user=a@b&password=a:b%20c", Primary),
    ("", "host=127.0.0.1 port = $PORT dbname=postgres user=a@b password='a:b c'", Primary),
    ("", "hostaddr=127.0.0.1 port=$PORT user=postgres password=$PW sslmode=require", Primary),
    ("", "postgres://postgres:$PW@/postgres?host=$SOCKETS&port=$PORT&sslmode=verify-full", Primary),
    ("", "$URL?schema=public", Fails("unknown option `schema`")),
    ("PGHOST=127.0.0.1 PGPORT=$PORT PGUSER=a@b PGDATABASE=postgres PGPASSFILE=pgpass", "postgres://", Primary),
    ("PGHOSTADDR=127.0.0.1 PGPORT=$PORT PGUSER=postgres PGPASSWORD=$PW", "postgres", Primary),
    ("PGPORT=$PORT PGUSER=postgres PGPASSWORD=$PW", "postgres://127.0.0.1", Primary),
    ("PGPORT=$CLOSED PGUSER=other PGPASSWORD=other PGDATABASE=other", "$URL", Primary),
    ("PGOPTIONS=-cno_such=1", "$URL", Fails("no_such")),
    ("PGAPPNAME=a PGCONNECT_TIMEOUT=60 PGCLIENTENCODING=LATIN1 PGGSSENCMODE=disable", "$URL", Primary),
    ("HOME=home", "postgres://postgres@127.0.0.1:$PORT", Primary),
    ("", "host=127.0.0.1 port=$PORT user=postgres passfile=pgpass", Primary),
    ("PGPASSFILE=pgpass", "host=$SOCKETS port=$PORT user=postgres", Fails("has no line for")),
    ("PGPASSFILE=readable", "postgres://postgres@127.0.0.1:$PORT", Fails("0600")),
    ("HOME=home PGPASSWORD=other", "postgres://postgres@127.0.0.1:$PORT", Fails("authentication failed")),
    ("HOME=home PGPORT=$CLOSED", "service=shop", Primary),
    ("PGSERVICE=shop PGSERVICEFILE=home/.pg_service.conf", "postgres://:$PW@", Primary),
    ("HOME=home", "host=127.0.0.1 port=$PORT service=missing", Fails("\"missing\" is not in")),
    ("", "$URL?gssencmode=disable", Primary),
    ("", "$URL?gssencmode=prefer&krbsrvname=postgres&gsslib=gssapi", Primary),
    ("", "$URL?gssencmode=require", Fails("does not support GSSAPI")),
    ("", "$URL?keepalives=1&keepalives_idle=9&keepalives_interval=9&keepalives_count=3&tcp_user_timeout=60000", Primary),
    ("", "$URL?client_encoding=UTF8&fallback_application_name=a&replication=false&connect_timeout=0", Primary),
    ("", "$URL?options=-c%20search_path%3Dpublic&application_name=a", Primary),
    ("", "$URL?replication=database", Lacks("replication")),
    ("", "$URL?load_balance_hosts=random&sslnegotiation=postgres&sslcertmode=allow&gssdelegation=0", Newer),
];

#[rustfmt::skip]
const TLS: &[Form] = &[
    ("", "$URL?sslmode=allow", Primary),
    ("", "$URL?sslmode=require&channel_binding=require&sslsni=0&sslcompression=0", Primary),
    ("", "$URL?ssl=true&ssl_max_protocol_version=TLSv1.2", Primary),
    ("", "$URL?requiressl=1&ssl_min_protocol_version=TLSv1.3", Primary),
    ("PGSSLMODE=disable PGCHANNELBINDING=require", "$URL", Fails("channel binding")),
    ("", "$NAMED user=plain", Primary),
    ("PGREQUIRESSL=1", "$NAMED user=plain", Fails("pg_hba.conf")),
    ("", "$URL?sslmode=verify-ca&sslrootcert=root.crt", Primary),
    ("", "$URL?sslmode=verify-ca&sslrootcert=impostor.crt", Fails("UnknownIssuer")),
    ("", "$URL?sslmode=verify-full&sslrootcert=root.crt", Fails("not valid for name")),
    ("PGSSLMODE=verify-full PGSSLROOTCERT=root.crt", "$NAMED", Primary),
    ("HOME=home", "$NAMED sslmode=verify-full ssl_max_protocol_version=TLSv1.2", Primary),
    ("HOME=home", "$NAMED sslmode=verify-full sslcrl=missing.crl", Primary),
    ("HOME=home", "$NAMED sslmode=verify-full sslcrldir=home", Fails("revocation lists")),
    ("", "$NAMED user=client sslcert=client.crt sslkey=client.key", Primary),
    ("HOME=home", "$NAMED user=client", Primary),
    ("", "$NAMED user=client", Fails("client certificate")),
    ("", "$NAMED user=client sslcert=client.crt sslkey=locked.key sslpassword=$PW", Lacks("sslpassword")),
];

#[rustfmt::skip]
const TARGETS: &[Form] = &[
    ("", "$TWO port=$CLOSED,$PORT", Primary),
    ("", "postgres://postgres:$PW@127.0.0.1:$STANDBY,127.0.0.1:$PORT?target_session_attrs=any", Standby),
    ("", "$TWO port=$STANDBY,$PORT target_session_attrs=primary", Primary),
    ("", "$TWO port=$STANDBY,$PORT target_session_attrs=read-write", Primary),
    ("PGTARGETSESSIONATTRS=primary", "$TWO port=$STANDBY,$PORT", Primary),
    ("", "$TWO port=$PORT,$STANDBY target_session_attrs=standby", Standby),
    ("", "$TWO port=$PORT,$STANDBY target_session_attrs=read-only", Standby),
    ("", "$TWO port=$PORT,$STANDBY target_session_attrs=prefer-standby", Standby),
    ("", "$TWO port=$PORT,$CLOSED target_session_attrs=prefer-standby", Primary),
    ("", "$TWO port=$STANDBY target_session_attrs=primary", Fails("is a standby")),
    ("PGOPTIONS=-cdefault_transaction_read_only=on", "$URL?target_session_attrs=primary", Primary),
    ("PGOPTIONS=-cdefault_transaction_read_only=on", "$URL?target_session_attrs=read-write", Fails("is read-only")),
];

struct Site {
    primary: Postgres,
    standby: Option<Postgres>,
    closed_port: u16,
    dir: TempDir,
}

fn with_table() -> Option<(Postgres, Session)> {
    let server = Postgres::start()?;
    let session = Session::open(&postgres::url(server.port)).unwrap();
    session.run(&run(laneway().env_clear().args(["outbox", "schema"])).unwrap());
    Some((server, session))
}

impl Site {
    /// The server's certificate is made as PostgreSQL's manual says: it has no extensions, and so version 1.
    fn open() -> Option<Self> {
        let (primary, session) = with_table()?;
        session.run(&format!(
            "CREATE USER \"a@b\" SUPERUSER PASSWORD 'a:b c'; CREATE USER client SUPERUSER;
             CREATE USER plain SUPERUSER PASSWORD '{PASSWORD}'"
        ));
        let mut site = Self {
            primary,
            standby: None,
            closed_port: free_port().unwrap(),
            dir: tempfile::tempdir().unwrap(),
        };
        fs::create_dir_all(site.dir.path().join("home/.postgresql")).unwrap();
        site.write("ca.ext", "basicConstraints=critical,CA:TRUE\n");
        for root in ["root", "impostor"] {
            site.issue(root, "root", &format!("-signkey {root}.key -extfile ca.ext"));
        }
        site.issue("middle", "middle", "-CA root.crt -CAkey root.key -extfile ca.ext");
        site.issue("server", "db.test", "-CA middle.crt -CAkey middle.key");
        site.issue("client", "client", "-CA root.crt -CAkey root.key");
        site.openssl(&format!(
            "pkey -in client.key -aes128 -passout pass:{PASSWORD} -out locked.key"
        ));
        let passwords =
            "# comment\n*:1:*:*:other\n127.0.0.1:$PORT:postgres:postgres:$PW\n*:*:*:a@b:a\\:b c\n";
        for (name, text) in [
            ("pgpass", site.expand(passwords)),
            ("readable", site.expand(passwords)),
            ("home/.pgpass", site.expand(passwords)),
            (
                "home/.pg_service.conf",
                site.expand(
                    "[a]\nport=1\n[shop]\nhost=127.0.0.1\nport=$PORT\nuser=postgres\n[b]\ndbname=b\n",
                ),
            ),
            ("home/.postgresql/root.crt", site.read("root.crt")),
            ("home/.postgresql/postgresql.crt", site.read("client.crt")),
            ("home/.postgresql/postgresql.key", site.read("client.key")),
        ] {
            site.write(name, &text);
        }
        fs::set_permissions(site.dir.path().join("readable"), Permissions::from_mode(0o644)).unwrap();
        site.serve("server", "middle");
        Some(site)
    }

    /// Restarts the primary with a certificate, and that of its issuer.
    fn serve(&mut self, leaf: &str, issuer: &str) {
        let chain = [leaf, issuer].map(|name| self.read(&format!("{name}.crt")));
        self.primary.write("data/server.crt", &chain.concat());
        self.primary
            .write("data/server.key", &self.read(&format!("{leaf}.key")));
        self.primary.write("data/root.crt", &self.read("root.crt"));
        let rules = "hostssl all client all cert\nhostssl all plain all reject\n\
                     host all all all scram-sha-256\nlocal all all scram-sha-256\n";
        self.primary.write("data/pg_hba.conf", rules);
        self.primary.crash();
        let sockets = self.expand("unix_socket_directories=$SOCKETS");
        self.primary.resume(&["ssl=on", "ssl_ca_file=root.crt", &sockets]);
    }

    fn issue(&self, name: &str, common_name: &str, signing: &str) {
        let key = if name == "server" {
            "rsa:2048"
        } else {
            "ec -pkeyopt ec_paramgen_curve:P-256"
        };
        self.openssl(&format!(
            "req -new -nodes -newkey {key} -keyout {name}.key -out {name}.csr -subj /CN={common_name}"
        ));
        self.openssl(&format!(
            "x509 -req -in {name}.csr -out {name}.crt -set_serial 1 {signing}"
        ));
    }

    fn openssl(&self, line: &str) {
        // Debian's PostgreSQL depends on it, and is also found without the PATH.
        run(Command::new("/usr/bin/openssl")
            .args(line.split(' '))
            .current_dir(&self.dir))
        .unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }

    fn expand(&self, text: &str) -> String {
        let standby = self
            .standby
            .as_ref()
            .map_or(self.closed_port, |standby| standby.port);
        // With `hostaddr`, the name is not looked up.
        text.replace(
            "$NAMED",
            "host=db.test hostaddr=127.0.0.1 port=$PORT dbname=postgres user=postgres password=$PW",
        )
        .replace("$TWO", "host=127.0.0.1,127.0.0.1 user=postgres password=$PW")
        .replace("$URL", &postgres::url(self.primary.port))
        .replace("$PORT", &self.primary.port.to_string())
        .replace("$STANDBY", &standby.to_string())
        .replace("$CLOSED", &self.closed_port.to_string())
        .replace("$SOCKETS", self.primary.dir.path().to_str().unwrap())
        .replace("$PW", PASSWORD)
    }

    /// Runs a client that sees none of the developer's files and variables.
    fn connect(&self, command: &mut Command, variables: &str, text: &str) -> Result<String, String> {
        command.env_clear().current_dir(&self.dir).arg(self.expand(text));
        for name in ["HOME", "PGSYSCONFDIR", "KRB5CCNAME", "KRB5_CONFIG"] {
            command.env(name, self.dir.path().join("missing"));
        }
        // On a busy machine, TLS and SCRAM in a debug build can outlast the default.
        command.env("PGCONNECT_TIMEOUT", "60");
        let variables = self.expand(variables);
        run(command.envs(variables.split(' ').filter_map(|pair| pair.split_once('='))))
    }

    /// Reports all forms that differ from what is expected. Only the standby has a row with an error.
    fn check(&self, forms: &[Form]) {
        let mut wrong = Vec::new();
        for (variables, text, expected) in forms {
            let mut psql = Command::new(self.primary.programs.join("psql"));
            psql.args(["-XwAt", "-c", "SELECT count(error) FROM laneway_outbox", "-d"]);
            let psql = self.connect(&mut psql, variables, text);
            let relay = self.connect(
                laneway().args(["outbox", "status", "--database"]),
                variables,
                text,
            );
            let reaches = |rows: u8| {
                let in_psql = psql.as_ref().is_ok_and(|output| *output == format!("{rows}\n"));
                (
                    in_psql,
                    relay
                        .as_ref()
                        .is_ok_and(|output| output.contains(&format!("error  {rows}\n"))),
                )
            };
            let says = |cause: &str| {
                (relay.as_ref()).is_err_and(|error| error.contains(cause) && !error.contains(PASSWORD))
            };
            let is_right = match expected {
                Primary => reaches(0) == (true, true),
                Standby => reaches(1) == (true, true),
                Fails(cause) => psql.is_err() && says(cause),
                Lacks(cause) => psql.is_ok() && says(cause),
                Newer => reaches(0).1,
            };
            if !is_right {
                wrong.push(format!(
                    "{variables} {text}: {expected:?}\n  psql: {psql:?}\n  relay: {relay:?}"
                ));
            }
        }
        assert!(
            wrong.is_empty(),
            "{} of {}:\n{}",
            wrong.len(),
            forms.len(),
            wrong.join("\n")
        );
    }
}

#[test]
fn the_relay_connects_where_psql_does_or_names_what_it_lacks() {
    let Some(mut site) = Site::open() else { return };
    let (mut standby, session) = with_table().unwrap();
    session.run("INSERT INTO laneway_outbox (queue, body, error) VALUES ('q', 'b', 'e')");
    standby.crash();
    standby.write("data/standby.signal", "");
    standby.resume(&[]);
    site.standby = Some(standby);
    site.check(&[SYNTAX, TLS, TARGETS].concat());
}

#[test]
fn a_certificate_is_refused_where_psql_refuses_it() {
    let Some(mut site) = Site::open() else { return };
    site.write("named.ext", "subjectAltName=DNS:other.test\n");
    site.write("bare.ext", "basicConstraints=CA:FALSE\n");
    site.write(
        "narrow.ext",
        "basicConstraints=critical,CA:TRUE\nnameConstraints=permitted;DNS:other.test\n",
    );
    site.issue(
        "narrow",
        "narrow",
        "-CA root.crt -CAkey root.key -extfile narrow.ext",
    );
    for (issuer, common_name, options, expected) in [
        ("root", "*.test", "-days 1", Primary),
        ("root", "db.test", "-extfile bare.ext", Primary),
        (
            "root",
            "db.test",
            "-extfile named.ext",
            Fails("not valid for name"),
        ),
        ("root", "db.test", "-days -1", Fails("Expired")),
        ("client", "db.test", "-days 1", Fails("UnknownIssuer")),
        ("narrow", "db.test", "-days 1", Fails("UnknownIssuer")),
        (
            "narrow",
            "db.test",
            "-extfile bare.ext",
            Fails("not valid for name"),
        ),
    ] {
        site.issue(
            "leaf",
            common_name,
            &format!("-CA {issuer}.crt -CAkey {issuer}.key {options}"),
        );
        site.serve("leaf", issuer);
        site.check(&[("", "$NAMED sslmode=verify-full sslrootcert=root.crt", expected)]);
    }
}
