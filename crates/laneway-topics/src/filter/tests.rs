use serde_json::json;

use super::*;
use laneway_node::messages::Attribute;

/// A policy, bodies that it matches, and bodies that it does not.
const BODY_CASES: &[(&str, &[&str], &[&str])] = &[
    ("{}", &["{}", "text"], &[]),
    (
        r#"{"a":[100,"x",true,null]}"#,
        &[
            r#"{"a":1e2}"#,
            r#"{"a":100.000001}"#,
            r#"{"a":null}"#,
            r#"{"a":[1,["x"]]}"#,
        ],
        &[
            r#"{"a":"100"}"#,
            r#"{"a":100.00001}"#,
            r#"{"a":"true"}"#,
            r#"[{"a":100}]"#,
            "{}",
        ],
    ),
    (
        r#"{"a":[9007199254740993]}"#,
        &[r#"{"a":9007199254740993}"#],
        &[r#"{"a":9007199254740992}"#],
    ),
    (
        r#"{"a":[{"prefix":"1"},{"suffix":"z"}]}"#,
        &[r#"{"a":"12"}"#, r#"{"a":"yz"}"#],
        &[r#"{"a":12}"#, r#"{"a":"z1"}"#],
    ),
    (
        r#"{"a":[{"equals-ignore-case":"Éa"}]}"#,
        &[r#"{"a":"éA"}"#],
        &[r#"{"a":"éAb"}"#],
    ),
    (
        r#"{"a":[{"anything-but":["x",1]}]}"#,
        &[r#"{"a":"1"}"#, r#"{"a":["x","y"]}"#],
        &[r#"{"a":["x",1]}"#, r#"{"a":{}}"#, "{}"],
    ),
    (
        r#"{"a":[{"anything-but":{"prefix":"x"}}]}"#,
        &[r#"{"a":"yx"}"#, r#"{"a":1}"#],
        &[r#"{"a":"xy"}"#, "{}"],
    ),
    (
        r#"{"a":[{"numeric":[">",0,"<=",5]}]}"#,
        &[r#"{"a":0.00001}"#, r#"{"a":5}"#],
        &[r#"{"a":0}"#, r#"{"a":5.1}"#, r#"{"a":"1"}"#],
    ),
    (
        r#"{"a":[{"numeric":["<",-1.5]}]}"#,
        &[r#"{"a":-1e300}"#, r#"{"a":-1.6}"#],
        &[r#"{"a":-1.5}"#, r#"{"a":1e300}"#],
    ),
    (
        r#"{"a":[{"cidr":"10.0.0.0/24"},{"cidr":"fd00::/8"}]}"#,
        &[r#"{"a":"10.0.0.255"}"#, r#"{"a":"fd12::1"}"#],
        &[r#"{"a":"10.0.1.0"}"#, r#"{"a":"x"}"#],
    ),
    (
        r#"{"a":[{"exists":true}]}"#,
        &[r#"{"a":null}"#, r#"{"a":{}}"#],
        &[r#"{"b":1}"#],
    ),
    (
        r#"{"a":{"b":[{"exists":false},1]}}"#,
        &["{}", r#"{"a":[]}"#, r#"{"a":2}"#, r#"{"a":{"b":1}}"#],
        &[r#"{"a":{"b":2}}"#, "text", "1"],
    ),
    (
        r#"{"a":{"b":[1],"c":[2]}}"#,
        &[r#"{"a":[{},{"b":1,"c":2}]}"#],
        &[r#"{"a":[{"b":1},{"c":2}]}"#, r#"{"a":{"b":1}}"#],
    ),
    (
        r#"{"b":[1],"$or":[{"c":[2]},{"a":{"$or":[{"b":[1]},{"c":[2]}]}}]}"#,
        &[r#"{"b":1,"c":2}"#, r#"{"b":1,"a":{"c":2}}"#],
        &[r#"{"b":1}"#, r#"{"c":2}"#],
    ),
    (
        r#"{"$or":[{"a":[1]},{"b":[{"exists":false}]}]}"#,
        &["{}", r#"{"a":1,"b":1}"#],
        &[r#"{"b":1}"#],
    ),
    (
        r#"{"a.b.c":[1]}"#,
        &[
            r#"{"a":{"b":{"c":1}}}"#,
            r#"{"a.b.c":1}"#,
            r#"{"a.b":{"c":1}}"#,
            r#"{"a":[{},{"b.c":[2,1]}],"a.b.c":2}"#,
        ],
        &[r#"{"a":{"b":{"c":2}}}"#, r#"{"a":{"c":1}}"#, r#"{"a":1}"#],
    ),
    (
        r#"{"a.b":{"c.d":[{"exists":false}]}}"#,
        &["{}", r#"{"a":{"b":{"c":1}}}"#],
        &[r#"{"a":{"b":{"c":{"d":1}}}}"#, r#"{"a.b":{"c.d":1}}"#],
    ),
    (
        r#"{"$or":[{"a.b":[1]},{"c":[1]}]}"#,
        &[r#"{"a":{"b":1}}"#, r#"{"c":1}"#],
        &[r#"{"b":1}"#],
    ),
];

fn parse(policy: &str, scope: Scope) -> FilterPolicy {
    FilterPolicy::parse(policy, scope).unwrap()
}

#[test]
fn bodies_match_as_specified() {
    for (policy, matching, others) in BODY_CASES {
        for body in matching.iter().chain(*others) {
            let matches = parse(policy, Scope::Body).matches(&Subject::new(body.as_bytes(), &[]));
            assert_eq!(matches, matching.contains(body), "{policy} on {body}");
        }
    }
}

#[test]
fn index_agrees_with_evaluating_each_policy() {
    let policies: Vec<_> = BODY_CASES.iter().map(|case| parse(case.0, Scope::Body)).collect();
    let index = FilterIndex::new(policies.iter().cloned().map(Some).chain([None]).zip(0..));
    for body in BODY_CASES.iter().flat_map(|case| case.1.iter().chain(case.2)) {
        let subject = Subject::new(body.as_bytes(), &[]);
        let expected =
            (0..=policies.len()).filter(|at| policies.get(*at).is_none_or(|policy| policy.matches(&subject)));
        let found = index.matching(&subject).into_iter().copied();
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{body}");
    }
}

#[test]
fn attributes_are_read_by_their_type() {
    for (data_type, value, conditions, expected) in [
        ("String", "100", "100", false),
        ("String.custom", "100", r#""100""#, true),
        ("Number", "1.0e2", "100", true),
        ("Number.int", "+100", r#""+100""#, false),
        ("String.Array", r#"["a",1]"#, "1", true),
        ("String.Array", r#""a""#, r#""a""#, true),
        (
            "String.Array",
            "a",
            r#""a",{"anything-but":"b"},{"exists":true},{"exists":false}"#,
            false,
        ),
        ("String", r#"["a"]"#, r#""a""#, false),
        ("Binary", "a", r#""a",{"anything-but":"b"}"#, false),
        ("Binary", "a", r#"{"exists":true}"#, true),
    ] {
        let mut attribute = Attribute::text("k", value);
        attribute.data_type = Some(data_type.into());
        let policy = parse(&format!(r#"{{"k":[{conditions}]}}"#), Scope::Attributes);
        let index = FilterIndex::new([(Some(policy), ())]);
        let found = index.matching(&Subject::new(b"", &[attribute])).len();
        assert_eq!(found == 1, expected, "{conditions} on {data_type} {value}");
    }
}

#[test]
fn malformed_policies_are_refused() {
    let conditions = r#"|[1]|1e31|{}|{"other":1}|{"prefix":1}|{"prefix":"a","suffix":"b"}|{"exists":"true"}|{"cidr":"10.0.0.0"}
        |{"anything-but":[]}|{"anything-but":[[1]]}|{"anything-but":{"exists":true}}|{"numeric":[]}|{"numeric":["!=",1]}|{"numeric":[">","1"]}
        |{"numeric":["<",1,">",5]}|{"numeric":[">",5,"<",1]}|{"numeric":["=",1,"<",5]}|{"numeric":[">",1,"<"]}"#;
    let policies =
        r#"|[]|null|{"a":1}|{"a":{}}|{"$or":[{"a":[1]}]}|{"$or":[1,2]}|{"$or":[{},{}]}|{"$or":{"a":[1]}}"#;
    let with_condition = conditions
        .split('|')
        .map(|condition| format!(r#"{{"a":[{condition}]}}"#));
    for policy in with_condition.chain(policies.split('|').map(str::to_owned)) {
        FilterPolicy::parse(&policy, Scope::Body).expect_err(&policy);
    }
    FilterPolicy::parse(r#"{"a":{"b":[1]}}"#, Scope::Attributes).unwrap_err();
}

#[test]
fn limits_are_exact() {
    let list = |length: usize| Value::from_iter(0..length);
    let check = |limit: usize, policy: &dyn Fn(usize) -> Value| {
        parse(&policy(limit).to_string(), Scope::Body);
        FilterPolicy::parse(&policy(limit + 1).to_string(), Scope::Body).unwrap_err();
    };
    check(5, &|keys| {
        (0..keys).map(|key| (key.to_string(), list(1))).collect()
    });
    check(15, &|length| json!({"a": list(10), "b": list(length)}));
    check(75, &|length| json!({"a": {"b": list(length)}}));
    check(
        50,
        &|length| json!({"$or": [{"a": list(100)}, {"b": list(length)}]}),
    );
    check(32, &|depth| {
        (0..depth).fold(list(1), |inner, _| json!({"a": inner}))
    });
    check(POLICY_BYTES_MAX - 10, &|bytes| json!({"a": ["x".repeat(bytes)]}));
}

#[test]
fn long_arrays_stop_the_matching_of_many_policies() {
    let short = json!({ "a": vec!["x"; 100] }).to_string();
    let long = json!({ "a": vec!["x"; 50_000] }).to_string();
    // The index evaluates the first policy, and leaves the second to `matches`.
    for policy in [r#"{"a":[{"prefix":"y"}]}"#, r#"{"a":[{"exists":false}]}"#] {
        let policy = FilterPolicy::parse(policy, Scope::Body).unwrap();
        let index = FilterIndex::new((0..2000).map(|number| (Some(policy.clone()), number)));
        let subject = Subject::new(short.as_bytes(), &[]);
        assert!(index.matching(&subject).is_empty() && !subject.is_too_costly());
        let subject = Subject::new(long.as_bytes(), &[]);
        index.matching(&subject);
        assert!(subject.is_too_costly());
    }
}
