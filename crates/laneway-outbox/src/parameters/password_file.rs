//! Passwords in `.pgpass`, whose lines are `host:port:database:user:password`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The password of the first line that matches the host, port, database and user. The error says why there is
/// none.
pub(crate) fn find_password(file: &Path, wanted: [&str; 4]) -> Result<String, String> {
    let name = file.display();
    let unreadable = |error| format!("cannot read {name}: {error}");
    if fs::metadata(file).map_err(unreadable)?.permissions().mode() & 0o077 != 0 {
        return Err(format!("{name} is ignored until its mode is 0600 or less"));
    }
    let bytes = fs::read(file).map_err(unreadable)?;
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let found = lines.find_map(|line| password_in(line, wanted));
    found.ok_or_else(|| format!("{name} has no line for {}", wanted.join(":")))
}

fn password_in(mut line: &str, wanted: [&str; 4]) -> Option<String> {
    for wanted in wanted {
        let (value, rest) = field(line);
        if value != wanted && !line.starts_with("*:") {
            return None;
        }
        line = rest?;
    }
    Some(field(line).0)
}

/// The first field without its backslashes, and what follows its colon.
fn field(text: &str) -> (String, Option<&str>) {
    let (mut characters, mut value) = (text.chars(), String::new());
    while let Some(character) = characters.next() {
        match character {
            ':' => return (value, Some(characters.as_str())),
            '\\' => value.push(characters.next().unwrap_or('\\')),
            _ => value.push(character),
        }
    }
    (value, None)
}
