//! S3 credentials, from a file or the environment and from nowhere else.

use std::path::PathBuf;

use aws_credential_types::Credentials;

use crate::error::Error;
use crate::settings::read_setting;

const KEYS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

#[derive(Clone, Debug)]
pub(super) struct Source {
    /// Without it, the environment.
    file: Option<PathBuf>,
}

impl Source {
    pub(super) fn new(file: Option<PathBuf>) -> Result<Self, Error> {
        let source = Self { file };
        source.load().map(|_| source)
    }

    /// Reads the file for every request, which costs little and misses no rotation. Blocking.
    pub(super) fn load(&self) -> Result<Credentials, Error> {
        let values = match &self.file {
            Some(file) => {
                let content = read_setting("credentials_file", file)?;
                let profile = variable("AWS_PROFILE");
                parse(&String::from_utf8_lossy(&content), profile.as_deref())
            }
            None => KEYS.map(variable),
        };
        if let [Some(id), Some(secret), token] = values {
            return Ok(Credentials::new(id, secret, token, None, "laneway"));
        }
        Err(Error::Settings(match &self.file {
            Some(file) => format!(
                "archive.credentials_file: {} needs the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...`",
                file.display()
            ),
            None => format!(
                "the archive needs credentials: set archive.credentials_file, or {} and {}",
                KEYS[0], KEYS[1]
            ),
        }))
    }
}

pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads AWS's credentials file, or lines of `NAME=value`. Of several profiles it takes the named one, or `default`.
pub(super) fn parse(text: &str, profile: Option<&str>) -> [Option<String>; 3] {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let has_several = lines.clone().filter(|line| line.starts_with('[')).count() > 1;
    let (mut values, mut is_selected) = ([None, None, None], true);
    for line in lines {
        if let Some(section) = line.strip_prefix('[') {
            let name = section.split(']').next().unwrap_or_default().trim();
            is_selected = !has_several || name == profile.unwrap_or("default");
        } else if is_selected && let Some((key, value)) = line.split_once('=') {
            let key = key.trim_start_matches("export ").trim();
            let value = value.trim().trim_matches(['"', '\'']);
            if let Some(at) = KEYS.iter().position(|known| known.eq_ignore_ascii_case(key)) {
                values[at] = Some(value.to_owned()).filter(|value| !value.is_empty());
            }
        }
    }
    values
}
