//! Key files: 256-bit keys in hexadecimal, one per line.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use laneway_node::EncryptionKey;
use laneway_node::access::MasterKey;

use super::ConfigError;
use super::check::Checker;
use super::parse::read;

/// Name of the key file of `laneway dev`, in its data folder.
pub const ENCRYPTION_KEY_FILE: &str = "encryption.key";

/// Name of the master key file of `laneway dev`.
pub(crate) const MASTER_KEY_FILE: &str = "master.key";

/// A wrong token or signature is checked against every master key.
const MASTER_KEYS_MAX: usize = 8;

/// Where keys are looked for when no file is configured.
const VARIABLE: &str = "LANEWAY_ENCRYPTION_KEYS";

/// Reads the keys of a node's configuration.
pub(super) fn load(node_file: &Path, key_file: &str) -> Result<Vec<EncryptionKey>, ConfigError> {
    if key_file.is_empty() {
        let text = std::env::var(VARIABLE).unwrap_or_default();
        return parse(super::values::unquoted(&text)).map_err(|bad| refused(node_file, &bad, VARIABLE));
    }
    let path = Checker { path: node_file }.resolve("encryption_key_file", key_file)?;
    let remedy = format!(
        "check the file, or encryption_key_file in {}",
        node_file.display()
    );
    read_keys(&path, &remedy)
}

/// Reads a file that must hold at least one key.
fn read_keys(path: &Path, remedy: &str) -> Result<Vec<EncryptionKey>, ConfigError> {
    let keys = parse(&read(path, remedy)?).map_err(|bad| refused(path, &bad, "key"))?;
    if keys.is_empty() {
        return Err(Checker { path }.refusal(
            "keys",
            0,
            "at least one key, as printed by `openssl rand -hex 32`",
        ));
    }
    Ok(keys)
}

/// Reads a master key file. It has at least one key, and the newest comes first.
pub(crate) fn read_master_keys(path: &Path) -> Result<Vec<MasterKey>, ConfigError> {
    let remedy = "give the cluster's master key, or create one with `openssl rand -hex 32`";
    let keys = read_keys(path, remedy)?;
    if keys.len() > MASTER_KEYS_MAX {
        let wanted = format!("at most {MASTER_KEYS_MAX} master keys");
        return Err(Checker { path }.refusal("keys", keys.len(), wanted));
    }
    Ok(keys.iter().map(|key| MasterKey::new(key.0)).collect())
}

/// The encryption keys in a development broker's data directory. Creates the file if it is missing.
pub fn own_key(data: &Path) -> Result<Vec<EncryptionKey>, ConfigError> {
    let key = DevKey::load_or_generate(data, ENCRYPTION_KEY_FILE)?;
    key.save()?;
    Ok(key.keys)
}

/// A key file of `laneway dev`. Saving is a separate step, so that a failed start leaves no file behind.
pub(crate) struct DevKey {
    /// Never empty.
    pub(crate) keys: Vec<EncryptionKey>,
    data: PathBuf,
    path: PathBuf,
    generated: bool,
    may_have_encrypted_data: bool,
}

impl DevKey {
    pub(crate) fn read(path: &Path) -> Result<Vec<EncryptionKey>, ConfigError> {
        read_keys(path, "restore the key file")
    }

    pub(crate) fn load_or_generate(data: &Path, file: &str) -> Result<Self, ConfigError> {
        let path = data.join(file);
        let generated = !path.exists();
        let keys = if generated {
            vec![EncryptionKey::random().map_err(|reason| cannot_create(&path, reason))?]
        } else {
            Self::read(&path)?
        };
        let may_have_encrypted_data = file == ENCRYPTION_KEY_FILE && data.join("identity").exists();
        Ok(Self {
            keys,
            data: data.to_owned(),
            path,
            generated,
            may_have_encrypted_data,
        })
    }

    /// Writes a generated key to disk. Call it before anything is encrypted.
    pub(crate) fn save(&self) -> Result<(), ConfigError> {
        if !self.generated {
            return Ok(());
        }
        if self.may_have_encrypted_data {
            tracing::warn!(
                file = %self.path.display(),
                "the encryption key is missing, creating a new one; restore the old key to read messages encrypted with it"
            );
        }
        write_key(&self.data, &self.path, &self.keys[0]).map_err(|reason| cannot_create(&self.path, reason))
    }
}

fn cannot_create(path: &Path, reason: io::Error) -> ConfigError {
    ConfigError::Read {
        path: path.to_owned(),
        reason,
        remedy: "choose a writable directory".to_owned(),
    }
}

fn write_key(data: &Path, path: &Path, EncryptionKey(bytes): &EncryptionKey) -> io::Result<()> {
    fs::create_dir_all(data)?;
    // Whole or not at all: an empty key file would be refused ever after.
    let unfinished = path.with_extension("tmp");
    if unfinished.exists() {
        fs::remove_file(&unfinished)?;
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&unfinished)?;
    writeln!(file, "{}", hex::encode(bytes))?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    File::open(data)?.sync_all()
}

/// Describes text that is no key, without holding any of it.
#[derive(Debug, PartialEq, Eq)]
struct BadKey {
    line: usize,
    characters: usize,
    is_hexadecimal: bool,
}

/// Keys on lines of their own, or separated by commas.
fn parse(text: &str) -> Result<Vec<EncryptionKey>, BadKey> {
    let mut keys = Vec::new();
    for (line, text) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let text = text.split_once('#').map_or(text, |(keys, _comment)| keys);
        let items = text
            .split(',')
            .map(|key| key.trim_start_matches('\u{feff}').trim());
        for digits in items.filter(|key| !key.is_empty()) {
            keys.push(key(digits).ok_or_else(|| BadKey {
                line,
                characters: digits.chars().count(),
                is_hexadecimal: digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
            })?);
        }
    }
    Ok(keys)
}

fn key(digits: &str) -> Option<EncryptionKey> {
    hex::FromHex::from_hex(digits).ok().map(EncryptionKey)
}

/// Never shows what may be part of a key.
fn refused(path: &Path, bad: &BadKey, key: &'static str) -> ConfigError {
    let detail = if bad.is_hexadecimal {
        ""
    } else {
        ", not all hexadecimal"
    };
    ConfigError::Value {
        path: path.to_path_buf(),
        key,
        value: format!("({} characters on line {}{detail})", bad.characters, bad.line),
        wanted: "64 hexadecimal digits, as printed by `openssl rand -hex 32`".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_in_order_and_never_shown() {
        let (one, two) = ("0f".repeat(32), "A0".repeat(32));
        let keys = [EncryptionKey([0x0f; 32]), EncryptionKey([0xa0; 32])];
        assert_eq!(parse(&format!("{one}\n\n{two}\n")), Ok(keys.to_vec()));
        assert_eq!(parse(&format!("{one}, {two}")), Ok(keys.to_vec()));
        assert_eq!(
            parse(&format!("\u{feff}{one} # new, May\r\n# old\r{two}\r")),
            Ok(keys.to_vec())
        );
        assert_eq!(parse(""), Ok(Vec::new()));
        for (bad, value) in [
            (&two[1..], "63 characters on line 4"),
            ("éé", "2 characters on line 4, not all hexadecimal"),
        ] {
            let bad = parse(&format!("# new\r\n{one}\n\n{bad}")).unwrap_err();
            let shown = refused(Path::new("k"), &bad, "key").to_string();
            let start = format!("k: key = ({value}): it must be 64 hexadecimal digits");
            assert!(shown.starts_with(&start), "{shown}");
        }
    }

    #[test]
    fn own_key_is_made_once_and_for_its_owner_alone() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let made = own_key(&data).unwrap();
        assert_eq!((made.len(), own_key(&data).unwrap()), (1, made));
        let file = data.join(ENCRYPTION_KEY_FILE);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let node = dir.path().join("node.toml");
        assert_eq!(
            load(&node, "data/encryption.key").unwrap(),
            own_key(&data).unwrap()
        );
        fs::write(&file, "").unwrap();
        assert!(
            load(&node, "data/encryption.key").is_err(),
            "an empty file is a mistake"
        );
    }
}
