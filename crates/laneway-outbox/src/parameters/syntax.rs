//! The forms of a connection string. The driver's own parser knows too few parameters, and hides which were
//! given.

use percent_encoding::percent_decode_str;

type Pairs = Vec<(String, String)>;

const EXPECTED: &str =
    "expected postgres://user:password@host:5432/database, or pairs such as host=db user=app";

pub(super) fn parse(text: &str) -> Result<Pairs, String> {
    let text = text.trim();
    let mut schemes = ["postgres://", "postgresql://"].into_iter();
    if let Some(rest) = schemes.find_map(|scheme| text.strip_prefix(scheme)) {
        return url(rest);
    }
    let first = text.split('=').next().unwrap_or_default();
    // Otherwise a URL with another scheme would be quoted, with its password, as the name of an option or a
    // database.
    if first.contains([':', '@']) {
        Err(EXPECTED.to_owned())
    } else if first == text && !text.is_empty() {
        Ok(vec![("dbname".to_owned(), text.to_owned())])
    } else {
        keywords(text)
    }
}

fn url(text: &str) -> Result<Pairs, String> {
    let (credentials, rest) = match text.split_once('@') {
        Some((credentials, rest)) if are_credentials(credentials) => (credentials, rest),
        _ => ("", text),
    };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    // The rest of such a password would be taken for the host, and sent to a name server.
    if !credentials.is_empty() && location.contains('@') {
        return Err("write an @ in a name or password as %40".to_owned());
    }
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (addresses, database) = location.split_once('/').unwrap_or((location, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = addresses.split(',').map(host_and_port).unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", hosts.as_str()),
        ("port", ports.as_str()),
        ("dbname", database),
    ];
    pairs.retain(|(_, value)| !value.is_empty());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let pair = pair.split_once('=').filter(|(name, _)| !name.contains('@'));
        pairs.push(pair.ok_or("expected name=value after the ?; write an @ in a password as %40")?);
    }
    let decoded = pairs
        .into_iter()
        .map(|(name, value)| Ok((decode(name)?, decode(value)?)));
    decoded.collect()
}

/// Whether the text before the first `@` is a user and a password. Unlike libpq, it allows a `/` in the
/// password.
fn are_credentials(text: &str) -> bool {
    text.split_once('/').is_none_or(|(start, rest)| {
        let is_in_query = rest.split_once('?').is_some_and(|(_, query)| query.contains('='));
        start.contains(':') && !is_in_query
    })
}

fn host_and_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => address.split_once(':').unwrap_or((address, "")),
    }
}

fn decode(text: &str) -> Result<String, String> {
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => Err("the URL's % escapes are not UTF-8; write a % as %25".to_owned()),
    }
}

fn keywords(mut text: &str) -> Result<Pairs, String> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let pair = text
            .split_once('=')
            .map(|(name, rest)| (name.trim_end(), rest.trim_start()));
        let (name, rest) = pair
            .filter(|(name, _)| !name.contains(char::is_whitespace))
            .ok_or(EXPECTED)?;
        let is_quoted = rest.starts_with('\'');
        let (mut characters, mut value) = (rest[usize::from(is_quoted)..].chars(), String::new());
        loop {
            match characters.next() {
                None if is_quoted => return Err("a quoted value has no closing quote".to_owned()),
                None => break,
                Some('\'') if is_quoted => break,
                Some(space) if !is_quoted && space.is_whitespace() => break,
                Some('\\') => value.extend(characters.next()),
                Some(character) => value.push(character),
            }
        }
        pairs.push((name.to_owned(), value));
        text = characters.as_str().trim_start();
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_gives_its_pairs() {
        for (text, expected) in [
            ("postgres://", ""),
            ("", ""),
            ("shop", "dbname=shop"),
            (
                "postgres://app:a?b/%40@db/shop",
                "user=app|password=a?b/@|host=db|dbname=shop",
            ),
            ("postgresql://[::1]:1,b/", "host=::1,b|port=1,"),
            (
                "postgres://db:1/shop?user=a@b",
                "host=db|port=1|dbname=shop|user=a@b",
            ),
            ("postgres://%2Frun?options=-c%20a%3Db", "host=/run|options=-c a=b"),
            (
                r"host = db  password='a \'b' user=c\ d port=",
                "host=db|password=a 'b|user=c d|port=",
            ),
        ] {
            let pairs = parse(text).unwrap().into_iter();
            let pairs: Vec<_> = pairs.map(|(name, value)| format!("{name}={value}")).collect();
            assert_eq!(pairs.join("|"), expected, "{text}");
        }
    }
}
