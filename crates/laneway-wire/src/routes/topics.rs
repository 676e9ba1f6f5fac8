//! Routes of topics. `{topic}` is a topic's name.

use super::queues::{CURSOR, LIMIT};
use super::{Operation, describe, doc};
use crate::queues::JobBatchResponse;
use crate::topics::{
    PublishRequest, Topic, TopicPage, TopicRequest, TopicSubscription, TopicSubscriptionPage,
    TopicSubscriptionRequest,
};

#[doc(hidden)]
#[macro_export]
macro_rules! topics_routes { ($expand:ident) => { $expand! {
    post "/v1/topics" => topics::topic::create, QueuesCreate, "topics",
        doc("Create a topic; 200 if it exists with the given settings").body::<TopicRequest>().created_or_existing::<Topic>();
    get "/v1/topics" => topics::topic::list, QueuesList, "topics",
        doc("List topics").query(&[LIMIT, CURSOR]).json::<TopicPage>();
    get "/v1/topics/{topic}" => topics::topic::get, QueuesList, "topics",
        doc("Get a topic").json::<Topic>();
    patch "/v1/topics/{topic}" => topics::topic::update, QueuesUpdate, "topics",
        doc("Update the given settings of a topic").body::<TopicRequest>().json::<Topic>();
    delete "/v1/topics/{topic}" => topics::topic::delete, QueuesDelete, "topics",
        doc("Delete a topic, its subscriptions and their backlogs");

    post "/v1/topics/{topic}/messages" => topics::topic::publish, Send, "publish",
        doc("Publish messages").body::<PublishRequest>().created::<JobBatchResponse>();

    post "/v1/topics/{topic}/subscriptions" => topics::subscription::create, QueuesUpdate, "topics",
        doc("Subscribe a queue or a URL; 200 if it is subscribed with the given settings")
            .body::<TopicSubscriptionRequest>().created_or_existing::<TopicSubscription>();
    get "/v1/topics/{topic}/subscriptions" => topics::subscription::list, QueuesList, "topics",
        doc("List a topic's subscriptions").query(&[LIMIT, CURSOR]).json::<TopicSubscriptionPage>();
    get "/v1/topics/{topic}/subscriptions/{subscription}" => topics::subscription::get, QueuesList, "topics",
        doc("Get a topic's subscription").json::<TopicSubscription>();
    patch "/v1/topics/{topic}/subscriptions/{subscription}" => topics::subscription::update, QueuesUpdate, "topics",
        doc("Update the given settings of a topic's subscription").body::<TopicSubscriptionRequest>().json::<TopicSubscription>();
    delete "/v1/topics/{topic}/subscriptions/{subscription}" => topics::subscription::delete, QueuesUpdate, "topics",
        doc("Delete a topic's subscription and its backlog");

    get "/v1/signing-certificates/{certificate}" => topics::certificate::get, Public, "topics",
        doc("Get the certificate that an envelope's SigningCertURL names, as PEM").text();
} } }

pub(super) const OPERATIONS: &[Operation] = topics_routes!(describe);
