//! Named sets of parameters in `pg_service.conf`.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Where Debian's libpq looks.
const SYSTEM_FOLDER: &str = "/etc/postgresql-common";

/// The parameters of a service, from the user's file or else the system's.
pub(super) fn find(
    service: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<(String, String)>, String> {
    let in_home = || Some(Path::new(&variable("HOME")?).join(".pg_service.conf"));
    let of_user = variable("PGSERVICEFILE").map(PathBuf::from).or_else(in_home);
    let folder = variable("PGSYSCONFDIR").unwrap_or_else(|| SYSTEM_FOLDER.to_owned());
    let files: Vec<_> = (of_user.into_iter())
        .chain([Path::new(&folder).join("pg_service.conf")])
        .collect();
    let heading = format!("[{service}]");
    for file in &files {
        let text = match fs::read_to_string(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text.map_err(|error| format!("cannot read {}: {error}", file.display()))?,
        };
        let mut lines = (1..).zip(text.lines().map(str::trim));
        if !lines.any(|(_, line)| line.starts_with(&heading)) {
            continue;
        }
        let section = lines.take_while(|(_, line)| !line.starts_with('['));
        let pair = |(number, line): (u32, &str)| match line.split_once('=') {
            _ if line.starts_with("ldap") => Err(super::unsupported("LDAP", "the service")),
            Some((name, value)) if name != "service" => Ok((name.to_owned(), value.to_owned())),
            _ => Err(format!("line {number} of {} is not a parameter", file.display())),
        };
        let section = section.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        return section.map(pair).collect();
    }
    let files: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
    Err(format!(
        "the service {service:?} is not in {}",
        files.join(" or ")
    ))
}
