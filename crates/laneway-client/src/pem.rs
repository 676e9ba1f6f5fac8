//! PEM as editors and shells leave it.

/// Drops byte order marks and indentation, and separates blocks that `cat` joined on one line.
#[doc(hidden)]
pub fn normalize_pem(bytes: &[u8]) -> String {
    // PEM is ASCII, so this decodes UTF-16 too.
    let ascii = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0);
    let text: String = ascii.copied().map(char::from).collect();
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}
