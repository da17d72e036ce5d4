//! Occurrences, daylight saving time, counts after outages, and invalid timings.

use jiff::Timestamp;
use mortarmq_calendar::{Calendar, CalendarError, Occurrences};
use mortarmq_util::Rng;

const DAY_MS: u64 = 86_400_000;

fn ms(time: &str) -> u64 {
    time.parse::<Timestamp>().unwrap().as_millisecond().try_into().unwrap()
}

fn cron(expression: &str, zone: &str) -> Calendar {
    Calendar::new(Some(expression), Some(zone), None).unwrap()
}

/// Asserts that in Berlin each time is the first occurrence after the one before it.
#[track_caller]
fn assert_sequence(expression: &str, times: &[&str]) {
    for pair in times.windows(2) {
        assert_eq!(cron(expression, "Europe/Berlin").first_after(ms(pair[0])), Ok(ms(pair[1])), "{pair:?}");
    }
}

/// The occurrences after one time and up to another, and the steps that it took to count them.
fn count(calendar: &Calendar, after_ms: u64, now_ms: u64) -> (Occurrences, u64) {
    let mut passed = Occurrences::starting_at(calendar.first_after(after_ms).unwrap());
    let mut steps = 0;
    while passed.next_ms <= now_ms {
        calendar.advance(&mut passed, now_ms);
        steps += 1;
    }
    (passed, steps)
}

#[test]
fn spring_forward_runs_fixed_time_once() {
    assert_sequence("30 2 * * *", &["2027-03-27T02:30+01", "2027-03-28T03:00+02", "2027-03-29T02:30+02"]);
    assert_sequence("30 2,14 * * *", &["2027-03-28T01:59:59.5+01", "2027-03-28T03:00+02", "2027-03-28T14:30+02"]);
    assert_sequence("0 9 * * *", &["2027-03-27T09:00+01", "2027-03-28T09:00+02"]);
}

#[test]
fn gap_may_end_at_midnight() {
    // Nuuk skips from Saturday, March 27 at 23:00 to Sunday at 0:00.
    let gap_end = "2027-03-28T00:00-01";
    for (expression, after, next) in [
        ("30 23 * 3 SAT#4", "2027-01-01T00:00Z", gap_end),
        ("0 23 * * SAT", "2027-03-27T22:59:59.5-02", gap_end),
        ("0 23 * * SAT", gap_end, "2027-04-03T23:00-01"),
        ("30 22 * * SAT", "2027-03-27T22:30-02", "2027-04-03T22:30-01"),
        ("30 23 * * SUN", "2027-03-27T12:00-02", "2027-03-28T23:30-01"),
        ("*/30 23 * * SAT", "2027-03-27T12:00-02", "2027-04-03T23:00-01"),
    ] {
        assert_eq!(cron(expression, "America/Nuuk").first_after(ms(after)), Ok(ms(next)), "{expression} after {after}");
    }

    let (passed, _) = count(&cron("30 23 * * SAT", "America/Nuuk"), ms(gap_end) - DAY_MS, ms(gap_end) + 2 * DAY_MS);
    assert_eq!((passed.count, passed.last_ms), (1, ms(gap_end)), "Sunday has no occurrence of its own");
}

#[test]
fn fall_back_runs_fixed_time_once() {
    assert_sequence("30 2 * * *", &["2027-10-30T02:30+02", "2027-10-31T02:30+02", "2027-11-01T02:30+01"]);
    assert_sequence("30 2,14 * * *", &["2027-10-31T02:10+01", "2027-10-31T14:30+01"]);
    assert_sequence("0 9 * * *", &["2027-10-30T09:00+02", "2027-10-31T09:00+01"]);
}

#[test]
fn spring_forward_keeps_hourly_pace() {
    assert_sequence("30 * * * *", &["2027-03-28T01:30+01", "2027-03-28T03:30+02", "2027-03-28T04:30+02"]);
}

#[test]
fn fall_back_keeps_hourly_pace() {
    assert_sequence("30 * * * *", &["2027-10-31T02:30+02", "2027-10-31T02:30+01", "2027-10-31T03:30+01"]);
    assert_sequence("@hourly", &["2027-10-31T02:00+02", "2027-10-31T02:00+01", "2027-10-31T03:00+01"]);
}

#[test]
fn weekdays_count_from_sunday() {
    // January 1 is a Friday.
    for (weekday, day) in [("0", 3), ("7", 3), ("sun", 3), ("1", 4), ("1-5", 4), ("5", 8), ("6", 2), ("SAT-SUN", 2)] {
        assert_sequence(&format!("0 0 * * {weekday}"), &["2027-01-01T12:00+01", &format!("2027-01-0{day}T00:00+01")]);
    }
}

#[test]
fn day_fields() {
    assert_sequence("0 0 5 * MON", &["2027-01-01T00:00+01", "2027-01-04T00:00+01", "2027-01-05T00:00+01"]);
    assert_sequence("0 0 L * *", &["2028-01-31T00:00+01", "2028-02-29T00:00+01"]);
    assert_sequence("0 0 * * FRI#2", &["2027-01-01T00:00+01", "2027-01-08T00:00+01", "2027-02-12T00:00+01"]);
    assert_sequence("0 0 29 2 +MON", &["2072-02-29T00:00+01", "2112-02-29T00:00+01"]);
}

#[test]
#[ignore = "slow"]
fn count_agrees_with_iteration() {
    let changes = [
        ("Europe/Berlin", "2027-03-28T01:00Z"),
        ("Europe/Berlin", "2027-10-31T01:00Z"),
        ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
        ("America/Santiago", "2024-04-07T03:00Z"),
        ("America/Santiago", "2024-09-08T04:00Z"),
        ("America/Nuuk", "2027-03-28T01:00Z"),
        ("Pacific/Apia", "2011-12-30T10:00Z"),
    ];
    let random = &mut Rng::new(1);
    for (zone, change) in changes {
        for expression in ["5,59 */20 * * * *", "0,45 0-3,23 * * *", "30 2 * * *", "*/7 */2 * * SUN"] {
            let calendar = cron(expression, zone);
            let start_ms = ms(change) - DAY_MS;

            let mut expected = Occurrences::starting_at(calendar.first_after(start_ms).unwrap());
            while expected.next_ms < start_ms + 3 * DAY_MS {
                let last_ms = expected.next_ms;
                expected =
                    Occurrences { count: expected.count + 1, last_ms, next_ms: calendar.first_after(last_ms).unwrap() };

                let now_ms = last_ms + random.below(expected.next_ms - last_ms);
                assert_eq!(count(&calendar, start_ms, now_ms).0, expected, "{expression} in {zone} at {now_ms}");
            }
        }
    }
}

#[test]
fn years_are_counted_by_day() {
    let start_ms = ms("2027-01-01T00:00Z");
    let last_ms = start_ms + 3650 * DAY_MS;
    let expected = Occurrences { count: 3650 * 86_400, last_ms, next_ms: last_ms + 1000 };

    assert_eq!(count(&cron("* * * * * *", "America/New_York"), start_ms, last_ms + 999), (expected, 3651 + 20));
    assert_eq!(count(&Calendar::new(None, None, Some(1000)).unwrap(), start_ms, last_ms + 999), (expected, 1));
}

#[test]
#[ignore = "slow"]
fn impossible_times_never_occur() {
    for expression in ["0 0 30 2 *", "0 0 31 4,6 *", "* * 2 * 3 SUN#2"] {
        assert_eq!(
            cron(expression, "America/New_York").first_after(ms("2027-01-01T00:00Z")),
            Err(CalendarError::Never)
        );
    }
}

#[test]
fn errors_name_the_working_form() {
    for (expression, remedy) in [
        ("0 22-6 * * *", r#"write "22-23,0-6""#),
        ("0 12,23-0 * * *", r#"write "12,23,0""#),
        ("0 0 28-3 * *", r#"write "28-31,1-3""#),
        ("0 0 * nov-feb *", r#"write "nov-DEC,JAN-feb""#),
        ("0 0 * * FRI-MON", r#"write "FRI-SAT,SUN-MON""#),
        ("0 0 1 * +5-1", r#"write "+5-7,0-1""#),
        ("0 22-6/2 * * *", "list the values"),
        ("0 5 * * * America/Chicago", r#"give "0 5 * * *" as the expression, and "America/Chicago" as"#),
        ("0 0 5 * * * UTC", r#"give "0 0 5 * * *" as the expression, and "UTC" as"#),
        ("CRON_TZ=Asia/Tokyo @daily", r#"give "@daily" as the expression, and "Asia/Tokyo" as"#),
    ] {
        let error = Calendar::new(Some(expression), None, None).unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }

    let error = Calendar::new(Some("0 25-6 * * *"), None, None).unwrap_err().to_string();
    assert!(!error.contains("wrap"), "{error}");
}

#[test]
#[ignore = "slow"]
fn random_expressions_never_panic() {
    let parts = ["*", "/", "-", ",", "#", "L", "W", "?", "+", "@", "0", "1", "7", "31", "255", "65535", "SUN", "DEC"];
    let random = &mut Rng::new(2);
    for _ in 0..20_000 {
        let field: String = (0..=random.below(5)).map(|_| *random.pick(&parts)).collect();
        let mut fields = ["*"; 6];
        fields[*random.pick(&[0, 1, 2, 3, 4, 5])] = &field;

        if let Ok(calendar) = Calendar::new(Some(&fields.join(" ")), None, None)
            && let Ok(first_ms) = calendar.first_after(DAY_MS)
        {
            assert!(count(&calendar, DAY_MS, first_ms + DAY_MS).0.count > 0, "{fields:?}");
        }
    }
}
