//! Encrypted bodies. Unlike a lane's JSON, a body can begin with any byte, so an encrypted one has a long
//! prefix.

use bytes::Bytes;

use super::Messages;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::encryption::Keyring;

const PREFIX: &[u8] = b"\0laneway encrypted\0";

pub(crate) fn is_sealed_body(body: &[u8]) -> bool {
    body.starts_with(PREFIX)
}

/// What follows the prefix of an encrypted body.
pub(crate) fn sealed_part(body: &[u8]) -> Option<&[u8]> {
    body.strip_prefix(PREFIX)
}

impl Keyring {
    /// A client's body as it is stored, or `None` if that is the body itself.
    pub(crate) fn seal_body(
        &self,
        queue: &str,
        body: &[u8],
        encrypts: bool,
    ) -> Result<Option<Vec<u8>>, RequestError> {
        if encrypts {
            return Ok(Some([PREFIX, &self.seal(queue, body)?].concat()));
        }
        if is_sealed_body(body) {
            let message = "the body begins with the reserved prefix of encrypted bodies";
            return Err(RequestError::of(
                ErrorClass::Invalid,
                ErrorCode::BadRequest,
                message,
            ));
        }
        Ok(None)
    }

    pub(crate) fn open_body(&self, body: &mut Bytes) -> Result<(), RequestError> {
        if is_sealed_body(body) {
            let mut payload = body.slice(PREFIX.len()..);
            self.open_payload(&mut payload)?;
            *body = payload;
        }
        Ok(())
    }

    /// For a listing, which shows a message without its body when that cannot be decrypted.
    pub(crate) fn show_body(&self, body: &mut Bytes) {
        if self.open_body(body).is_err() {
            *body = Bytes::new();
        }
    }
}

impl Messages {
    /// Whether this node has the key to encrypt with.
    pub fn can_encrypt(&self) -> bool {
        self.keyring.seal("", &[]).is_ok()
    }
}
