//! The `[sqs]` table.

use laneway_http::SqsSettings;
use url::Url;

use super::ConfigError;
use super::check::{Checker, quoted};
use super::raw::RawSqs;

pub(super) fn settings(raw: &RawSqs, checker: &Checker<'_>) -> Result<SqsSettings, ConfigError> {
    if !(1..=64).contains(&raw.region.len())
        || !raw.region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    {
        return Err(checker.refusal(
            "sqs.region",
            quoted(&raw.region),
            "1 to 64 letters, digits and hyphens",
        ));
    }
    if raw.account_id.len() != 12 || !raw.account_id.chars().all(|c| c.is_ascii_digit()) {
        return Err(checker.refusal("sqs.account_id", quoted(&raw.account_id), "12 digits"));
    }
    let mut settings = SqsSettings::default();
    settings.region.clone_from(&raw.region);
    settings.account_id.clone_from(&raw.account_id);
    if !raw.public_url.is_empty() {
        let is_base =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.as_str().contains(['?', '#', '@']);
        let url = Url::parse(&raw.public_url).ok().filter(is_base).ok_or_else(|| {
            checker.refusal(
                "sqs.public_url",
                quoted(&raw.public_url),
                "a URL such as https://queues.example.com",
            )
        })?;
        settings.public_url = Some(url.into());
    }
    Ok(settings)
}
