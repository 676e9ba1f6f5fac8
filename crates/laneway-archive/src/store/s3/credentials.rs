//! S3 credentials, from a file, the environment, or a role that the environment names.

use std::path::{Path, PathBuf};

use aws_credential_types::Credentials;

use super::blocking;
use super::role::Role;
use crate::error::Error;
use crate::settings::{ArchiveSettings, read_text};

const KEYS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// In the order of precedence.
#[derive(Debug)]
pub(super) enum Source {
    File(PathBuf),
    Variables(Credentials),
    Role(Box<Role>),
}

impl Source {
    /// Checks the files and variables, and contacts nobody.
    pub(super) fn new(settings: &ArchiveSettings) -> Result<Self, Error> {
        if let Some(file) = &settings.credentials_file {
            return read(file).map(|_| Self::File(file.clone()));
        }
        if let Some(credentials) = complete(KEYS.map(variable)) {
            return Ok(Self::Variables(credentials));
        }
        let role = Role::from_variables(settings)?.ok_or_else(|| {
            Error::Settings(format!(
                "the archive needs credentials: set archive.credentials_file, or {} and {}, or the variables of a role",
                KEYS[0], KEYS[1]
            ))
        })?;
        Ok(Self::Role(Box::new(role)))
    }

    /// Reads the file for every request, which costs little and misses no rotation.
    pub(super) async fn load(&self) -> Result<Credentials, String> {
        match self {
            Self::File(file) => {
                let file = file.clone();
                blocking(move || read(&file))
                    .await?
                    .map_err(|error| error.to_string())
            }
            Self::Variables(credentials) => Ok(credentials.clone()),
            Self::Role(role) => role.credentials().await,
        }
    }
}

fn read(file: &Path) -> Result<Credentials, Error> {
    let text = read_text("archive.credentials_file", file)?;
    complete(parse(&text, variable("AWS_PROFILE").as_deref())).ok_or_else(|| {
        Error::Settings(format!(
            "archive.credentials_file: {} needs the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...`",
            file.display()
        ))
    })
}

fn complete([id, secret, token]: [Option<String>; 3]) -> Option<Credentials> {
    Some(Credentials::new(id?, secret?, token, None, "laneway"))
}

pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads AWS's credentials file, or lines of `NAME=value`. Of several profiles it takes the named one, or
/// `default`.
pub(super) fn parse(text: &str, profile: Option<&str>) -> [Option<String>; 3] {
    let lines = text.split(['\r', '\n']).map(str::trim);
    let has_several = lines.clone().filter(|line| line.starts_with('[')).count() > 1;
    let (mut values, mut is_selected) = ([None, None, None], true);
    for line in lines {
        if let Some(section) = line.strip_prefix('[') {
            let name = section.split(']').next().unwrap_or_default().trim();
            is_selected = !has_several || name == profile.unwrap_or("default");
        } else if is_selected && let Some((key, value)) = line.split_once('=') {
            let key = key.trim_start_matches("export ").trim();
            if let Some(at) = KEYS.iter().position(|known| known.eq_ignore_ascii_case(key)) {
                values[at] = Some(value_in(value).to_owned()).filter(|value| !value.is_empty());
            }
        }
    }
    values
}

/// The value without its quotes and its comment. A comment starts with `#` or `;` after white space.
fn value_in(text: &str) -> &str {
    const QUOTES: [char; 2] = ['"', '\''];
    let text = text.trim();
    let in_quotes = |quote| text.strip_prefix(quote)?.split_once(quote);
    if let Some((value, _)) = QUOTES.into_iter().find_map(in_quotes) {
        return value;
    }
    // Some stores allow these characters in a secret, also as its first.
    let starts_comment = |at: &usize| match at {
        0 => text[1..].chars().next().is_none_or(char::is_whitespace),
        _ => text[..*at].ends_with(char::is_whitespace),
    };
    let end = text
        .match_indices(['#', ';'])
        .map(|(at, _)| at)
        .find(starts_comment);
    text[..end.unwrap_or(text.len())].trim_end().trim_matches(QUOTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_is_no_part_of_a_value() {
        for (line, secret) in [
            ("a/b+c= # rotated in May", Some("a/b+c=")),
            ("abc\t;old", Some("abc")),
            ("\"abc\" # it's new", Some("abc")),
            ("'a #c'# new", Some("a #c")),
            ("#a#b;c", Some("#a#b;c")),
            ("# none yet", None),
        ] {
            let [_, found, _] = parse(&format!("[a] # b\raws_secret_access_key = {line}\r"), None);
            assert_eq!(found.as_deref(), secret, "{line}");
        }
    }
}
