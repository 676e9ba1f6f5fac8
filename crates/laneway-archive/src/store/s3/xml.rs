//! The XML documents of S3 and STS that the archive reads.

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

use super::role::Session;

pub(super) struct Page {
    /// Percent-encoded.
    pub(super) keys: Vec<String>,
    /// The continuation token, if more follow.
    pub(super) next: Option<String>,
}

pub(super) fn page(body: &[u8]) -> Option<Page> {
    let [keys, truncated, mut token] = texts(
        body,
        "ListBucketResult",
        ["Key", "IsTruncated", "NextContinuationToken"],
    )?;
    let next = match truncated.first()?.trim() {
        "true" => Some(token.pop()?),
        "false" => None,
        _ => return None,
    };
    Some(Page { keys, next })
}

/// Reads the response to `AssumeRoleWithWebIdentity`.
pub(super) fn session(body: &[u8]) -> Option<Session> {
    let names = ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"];
    let [id, secret, token, expiration] =
        texts(body, "Credentials", names)?.map(|texts| Some(texts.first()?.trim().to_owned()));
    Some(Session {
        access_key_id: id?,
        secret_access_key: secret?,
        token: token?,
        expiration: expiration?,
    })
}

/// Only a plain word is returned, so that it is safe in logs and terminals.
pub(super) fn error_code(body: &[u8]) -> Option<String> {
    let [mut codes] = texts(body, "Error", ["Code"])?;
    let is_word = |code: &String| code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    codes.pop().filter(is_word)
}

/// The texts of the elements with each of the names. `None` unless the document is a whole `root` element.
fn texts<const N: usize>(body: &[u8], root: &str, names: [&str; N]) -> Option<[Vec<String>; N]> {
    let mut reader = Reader::from_str(std::str::from_utf8(body).ok()?);
    let mut texts = names.map(|_| Vec::new());
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) => {
                if let Some(at) = names.iter().position(|name| *name == start.local_name().as_ref()) {
                    let text = reader.read_text(start.name()).ok()?;
                    texts[at].push(unescape(&text).ok()?.into_owned());
                }
            }
            Event::End(end) if end.local_name().as_ref() == root => return Some(texts),
            Event::Eof => return None,
            _ => {}
        }
    }
}
