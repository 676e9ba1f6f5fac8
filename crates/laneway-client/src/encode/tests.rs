use std::collections::BTreeMap;
use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::jobs::named::decode_arguments;
use crate::{Client, Cluster, NewMessage, NewTimer, Push};

/// Each shape of serde's data model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Data {
    Unit,
    Signed(i128),
    Unsigned(u128),
    Single(f32),
    Double(f64),
    Optional(Option<f64>),
    Text(String),
    Tuple((char, f64)),
    Pair(Pair),
    Both(Newtype, bool),
    Named { inner: Box<Record> },
    List(Vec<Data>),
    Map(BTreeMap<String, Data>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pair(u64, f64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(f64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    data: Data,
}

fn double() -> impl Strategy<Value = f64> {
    prop_oneof![
        8 => any::<u64>().prop_map(f64::from_bits),
        1 => proptest::sample::select(vec![f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0]),
    ]
}

fn data() -> impl Strategy<Value = Data> {
    let leaf = prop_oneof![
        Just(Data::Unit),
        any::<i128>().prop_map(Data::Signed),
        any::<u128>().prop_map(Data::Unsigned),
        proptest::num::f32::ANY.prop_map(Data::Single),
        double().prop_map(Data::Double),
        proptest::option::of(double()).prop_map(Data::Optional),
        vec(any::<char>(), 0..4).prop_map(|text| Data::Text(String::from_iter(text) + "null")),
        (any::<char>(), double()).prop_map(Data::Tuple),
        (any::<u64>(), double()).prop_map(|(first, second)| Data::Pair(Pair(first, second))),
        double().prop_map(|number| Data::Both(Newtype(number), true)),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|data| Data::Named {
                inner: Box::new(Record { data })
            }),
            vec(inner.clone(), 0..3).prop_map(Data::List),
            btree_map(any::<char>().prop_map(String::from), inner, 0..3).prop_map(Data::Map),
        ]
    })
}

#[test]
fn a_value_arrives_as_it_was_sent_or_fails_at_the_sender() {
    let cluster = Cluster::new([Client::new("127.0.0.1:1").unwrap()]).unwrap();
    let job = cluster.message_queue("q").job::<Data, ()>("job");
    proptest!(|(data in data())| {
        // The debug form also tells -0.0 from 0.0.
        let sent = format!("{data:?}");
        let is_finite = !sent.contains("NaN") && !sent.contains("inf)");
        let push = |message: NewMessage| message.into_push("q").unwrap().payload.get().to_owned();
        let bodies = [
            NewMessage::json(&data).map(push).ok(),
            Push::new("q", &data).map(|push| push.payload.get().to_owned()).ok(),
        ];
        for body in bodies {
            let received = body.map(|body| format!("{:?}", decode_arguments::<Data>(&body)));
            prop_assert_eq!(received, is_finite.then(|| format!("Ok({sent})")));
        }
        prop_assert_eq!(job.call(&data).message.is_ok(), is_finite);
        prop_assert_eq!(NewTimer::new("key", Duration::ZERO, &data).is_ok(), is_finite);
    });
}
