use super::*;

/// Checks the runs after `from`. Each is a local time with its offset.
#[track_caller]
fn check(text: &str, zone: &str, from: &str, expected: &[&str]) {
    let timing = Timing::new(&cron(text, zone), 0).unwrap();
    timing.check().unwrap();
    let found: Vec<_> = timing.after(second(from)).take(expected.len()).collect();
    let expected: Vec<_> = expected.iter().map(|time| second(time)).collect();
    assert_eq!(found, expected, "{text}");
}

#[test]
#[rustfmt::skip]
fn time_that_daylight_saving_skips_runs_once_after_the_gap() {
    let (zone, from) = ("Europe/Berlin", "2027-03-28T01:00+01");
    for text in ["30 2 * * *", "0 2 * * *", "*/20 2 * * *", "* * 2 * * *"] {
        let next_day = if text == "30 2 * * *" { "2027-03-29T02:30+02" } else { "2027-03-29T02:00+02" };
        check(text, zone, from, &["2027-03-28T03:00+02", next_day]);
    }
    check("0 2,3 * * *", zone, from, &["2027-03-28T03:00+02", "2027-03-29T02:00+02"]);
    check("@hourly", zone, from, &["2027-03-28T03:00+02", "2027-03-28T04:00+02"]);
    check("30 * * * *", zone, from, &["2027-03-28T01:30+01", "2027-03-28T03:00+02", "2027-03-28T03:30+02"]);
    check("30 2 * * *", zone, "2027-03-28T01:59:59+01", &["2027-03-28T03:00+02"]);
    // A gap of half an hour, and one that ends on the next day.
    check("15 2 * * *", "Australia/Lord_Howe", "2026-10-04T00:00+10:30", &["2026-10-04T02:30+11"]);
    check("30 23 * * SAT", "America/Nuuk", "2026-03-28T12:00-02", &["2026-03-29T00:00-01", "2026-04-04T23:30-01"]);
}

#[test]
#[rustfmt::skip]
fn time_that_occurs_twice_runs_once_unless_the_hour_is_a_star() {
    let (zone, from) = ("Europe/Berlin", "2027-10-31T01:45+02");
    check("30 2 * * *", zone, from, &["2027-10-31T02:30+02", "2027-11-01T02:30+01"]);
    check("30 2 * * *", zone, "2027-10-31T02:10+01", &["2027-11-01T02:30+01"]);
    check("*/30 2 * * *", zone, from, &["2027-10-31T02:00+02", "2027-10-31T02:30+02", "2027-11-01T02:00+01"]);
    check("0 */2 * * *", zone, from, &["2027-10-31T02:00+02", "2027-10-31T04:00+01"]);
    check("0 0-23 * * *", zone, from, &["2027-10-31T02:00+02", "2027-10-31T03:00+01"]);
    check("@hourly", zone, from, &["2027-10-31T02:00+02", "2027-10-31T02:00+01", "2027-10-31T03:00+01"]);
    check("20,40 * * * *", zone, from, &[
        "2027-10-31T02:20+02", "2027-10-31T02:40+02", "2027-10-31T02:20+01", "2027-10-31T02:40+01", "2027-10-31T03:20+01",
    ]);
}

#[test]
fn every_minute_has_no_gap_or_repeat_in_either_change() {
    let timing = Timing::new(&cron("* * * * *", "America/New_York"), 0).unwrap();
    for from in ["2027-03-14T00:00-05", "2027-11-07T00:00-04"].map(second) {
        let expected = (1..=300).map(|minutes| from + minutes * 60);
        assert!(timing.after(from).take(300).eq(expected));
    }
}

#[test]
#[rustfmt::skip]
fn fields_follow_standard_cron_in_any_letter_case() {
    let friday = "2027-01-01T12:00Z";
    for text in ["0 0 * * 0", "0 0 * * 0-SUN", "0 0 * * 7,00-sun/2", "0 0 * * SUN-SUN", "0 0 * * 7", "0 0 * * sun", "@Weekly", " 0 0 0 ? Jan Sun\r\n"] {
        check(text, "utc", friday, &["2027-01-03T00:00Z", "2027-01-10T00:00Z"]);
    }
    check("30 2 * * mon-FRI", "europe/berlin", friday, &["2027-01-04T02:30+01", "2027-01-05T02:30+01"]);
    check("0 0 * * 1", "UTC", friday, &["2027-01-04T00:00Z"]);
    check("0 0 * * SAT-SUN", "UTC", friday, &["2027-01-02T00:00Z", "2027-01-03T00:00Z", "2027-01-09T00:00Z"]);
    // Either the day of the month or the weekday.
    check("0 0 5 * SAT", "UTC", friday, &["2027-01-02T00:00Z", "2027-01-05T00:00Z"]);
    check("5/20 * * * * *", "UTC", friday, &["2027-01-01T12:00:05Z", "2027-01-01T12:00:25Z"]);
    check("0 0 29 feb *", "UTC", friday, &["2028-02-29T00:00Z", "2032-02-29T00:00Z"]);
    check("0 0 L * *", "UTC", friday, &["2027-01-31T00:00Z", "2027-02-28T00:00Z"]);
}

#[test]
fn bad_times_are_refused_with_the_field_and_the_cause() {
    let long = format!("{}0 * * * *", "0,".repeat(200));
    let cases = [
        (cron("0 0 30 2 *", "Europe/Berlin"), "cron never fires"),
        (cron("* * * 31 2,4,6,9,11 *", "UTC"), "cron never fires"),
        (cron("", "UTC"), "cron must have five fields"),
        (cron("* * * *", "UTC"), "cron must have five fields"),
        (cron("0 0 0 1 1 * 2030", "UTC"), "cron must have five fields"),
        (cron("@reboot", "UTC"), "cron must have five fields"),
        (cron("60 * * * *", "UTC"), "is invalid"),
        (cron("*/0 * * * *", "UTC"), "is invalid"),
        (cron("0 0 * * 8", "UTC"), "is invalid"),
        (cron("0 0 * ß é", "UTC"), "is invalid"),
        (cron(&long, "UTC"), "cron can have at most"),
        (cron("@daily", "Mars/Olympus"), "timeZone \"Mars/Olympus\""),
        (cron("@daily", "Etc/Unknown"), "timeZone"),
        (cron("@daily", "../../etc/localtime"), "timeZone"),
        (definition(Times::EverySeconds(0)), "every must be"),
        (definition(Times::EverySeconds(u32::MAX)), "every must be"),
    ];
    for (definition, cause) in cases {
        let checked = Timing::new(&definition, 0).and_then(|timing| timing.check());
        let error = checked.unwrap_err();
        assert!(error.message.contains(cause), "{definition:?}: {error}");
    }
}

#[test]
fn step_beyond_its_field_is_refused_unless_it_is_stored() {
    for text in [
        "*/90 * * * *",
        "0 */36 * * *",
        "1,5/61 * * * * *",
        "0 0 1-31/45 * *",
        "0 0 1 */18 *",
        "0 0 * * */14",
    ] {
        let error = check_cron(text, "UTC", true).unwrap_err();
        assert!(error.message.contains("use every"), "{text}: {error}");
        check_cron(text, "UTC", false).unwrap();
    }
    for text in [
        "*/60 */24 */31 */12 */7",
        "*/45 * * * * *",
        "0 0 * * 1#5",
        "@daily",
    ] {
        check_cron(text, "UTC", true).unwrap();
    }
}

#[test]
fn last_runs_of_a_long_outage_are_found() {
    let (from, to) = (second("2027-01-01T00:00Z"), second("2037-01-01T00:00Z"));
    let seconds = Timing::new(&cron("* * * * * *", "UTC"), 0).unwrap();
    assert_eq!(seconds.last(1_000, from, to), Vec::from_iter(to - 999..=to));
    assert_eq!(seconds.last(1_000, from, from + 2), [from + 1, from + 2]);
    let june = Timing::new(&cron("* * * * 6 *", "UTC"), 0).unwrap();
    assert_eq!(june.last(1, from, to), [second("2036-06-30T23:59:59Z")]);
    let interval = Timing::new(&definition(Times::EverySeconds(7)), 100).unwrap();
    assert_eq!(interval.last(2, 100, 130), [121, 128]);
    assert_eq!(interval.next(0), Some(107));
}
