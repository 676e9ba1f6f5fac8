//! What operators see of a durable tyo-mq subscription. The adapter stores it in a format of its own.

/// A durable subscription of a realm.
#[derive(Clone, Debug)]
pub struct RealmSubscription {
    pub consumer: String,
    pub consumer_id: String,
    pub producer: String,
    /// The event, or the topic pattern.
    pub event: String,
    pub is_topic: bool,
    pub group: Option<String>,
    /// `None` if the consumer does not acknowledge.
    pub attempts_max: Option<u32>,
}
