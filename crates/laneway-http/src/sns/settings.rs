//! The attributes that only SNS has, as the field `snsAttributes` of `/v1`. An export would lose them
//! otherwise.

use std::collections::BTreeMap;

use laneway_topics::{SubscriptionSettings, TopicSettings};

use super::attributes::{edit_subscription, edit_topic, stored};

type Attributes = BTreeMap<String, String>;

/// `/v1` has a field for each of these.
const TOPIC_FIELDS: [&str; 3] = [
    "ContentBasedDeduplication",
    "MaximumMessageSize",
    "FifoThroughputScope",
];
const POLICY: &str = "DeliveryPolicy";

/// Checks the `snsAttributes` of a topic. An error begins with the field's name.
pub fn check_topic_attributes(given: &BTreeMap<String, String>) -> Result<(), String> {
    set_topic(&mut TopicSettings::default(), given)
}

/// Checks the `snsAttributes` of a subscription. An error begins with the field's name.
pub fn check_subscription_attributes(given: &BTreeMap<String, String>) -> Result<(), String> {
    set_subscription(&mut SubscriptionSettings::default(), given)
}

pub(crate) fn of_topic(settings: &TopicSettings) -> Attributes {
    let names = settings
        .metadata
        .keys()
        .filter_map(|key| Some(key.split_once('.')?.1));
    names
        .filter(|name| !TOPIC_FIELDS.contains(name))
        .filter_map(|name| Some((name.to_owned(), stored(&settings.metadata, name)?.to_owned())))
        .collect()
}

pub(crate) fn set_topic(settings: &mut TopicSettings, given: &Attributes) -> Result<(), String> {
    if let Some(name) = TOPIC_FIELDS.iter().find(|name| given.contains_key(**name)) {
        return Err(format!(
            "snsAttributes cannot have {name}, for which a topic has a field"
        ));
    }
    let mut all = of_topic(settings);
    all.values_mut().for_each(String::clear);
    all.extend(given.clone());
    edit_topic(settings, false, &all).map_err(|error| format!("snsAttributes: {}", error.message))
}

/// A policy is left out once its retries have been removed through `retry`, because setting it again would
/// restore them.
pub(crate) fn of_subscription(settings: &SubscriptionSettings) -> Attributes {
    let policy = stored(&settings.metadata, POLICY).map(|text| (POLICY.to_owned(), text.to_owned()));
    let (all, mut implied) = (Attributes::from_iter(policy), SubscriptionSettings::default());
    let is_current = edit_subscription(&mut implied, &all).is_ok()
        && (settings.retry.is_some() || implied.retry.is_none());
    if is_current { all } else { Attributes::new() }
}

pub(crate) fn set_subscription(
    settings: &mut SubscriptionSettings,
    given: &Attributes,
) -> Result<(), String> {
    if given.keys().any(|name| name != POLICY) {
        return Err(format!("snsAttributes of a subscription can have only {POLICY}"));
    }
    if *given == of_subscription(settings) {
        return Ok(());
    }
    let mut all = given.clone();
    all.entry(POLICY.to_owned()).or_default();
    edit_subscription(settings, &all).map_err(|error| format!("snsAttributes: {}", error.message))
}
