//! Compares schedules against a brute-force search in twenty time zones.

use jiff::civil::{Date, DateTime, date};
use jiff::tz::TimeZone;
use larder_core::Timestamp;
use larder_policy::schedule::{Days, ShortMonth, TimeOfDay, Timing};
use larder_testkit::{property_config, rounds};
use proptest::prelude::*;

/// Zones with different kinds of clock changes: by an hour or half an hour, at night or at
/// midnight, in either half of the year, never, or only in the past. Samoa skipped a day in 2011.
const ZONES: [&str; 20] = [
    "Africa/Cairo",
    "Africa/Casablanca",
    "America/Havana",
    "America/New_York",
    "America/Nuuk",
    "America/Santiago",
    "America/Sao_Paulo",
    "America/St_Johns",
    "Asia/Beirut",
    "Asia/Gaza",
    "Asia/Kathmandu",
    "Asia/Tokyo",
    "Atlantic/Azores",
    "Australia/Lord_Howe",
    "Europe/Berlin",
    "Europe/Dublin",
    "Pacific/Apia",
    "Pacific/Auckland",
    "Pacific/Chatham",
    "UTC",
];
/// The first of the forty years that are tested.
const FIRST_YEAR: i16 = 2006;
const YEARS: i16 = 40;
/// The seconds in a quarter of an hour. The tests schedule runs on the quarter hour.
const QUARTER_S: i64 = 900;

/// The days on which a schedule runs, in calendar terms only.
#[derive(Clone, Copy, Debug)]
enum Rule {
    Daily,
    /// A day of the week; 0 is Monday.
    Weekly(i8),
    Monthly(i8, ShortMonth),
}

impl Rule {
    fn days(self) -> Days {
        match self {
            Rule::Daily => Days::Daily,
            Rule::Weekly(day) => Days::weekly(&(day + 1).to_string()).expect("the day is valid"),
            Rule::Monthly(day, short_month) => {
                Days::monthly(day, short_month).expect("the day is valid")
            }
        }
    }

    fn includes(self, day: Date) -> bool {
        match self {
            Rule::Daily => true,
            Rule::Weekly(weekday) => day.weekday().to_monday_zero_offset() == weekday,
            Rule::Monthly(wanted, _) if wanted == day.day() => true,
            Rule::Monthly(wanted, short_month) => {
                let is_last = day.tomorrow().expect("there is a next day").month() != day.month();
                is_last
                    && (wanted == -1 || wanted > day.day() && short_month == ShortMonth::LastDay)
            }
        }
    }
}

fn timestamp_at(at: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(at).expect("the time is valid")
}

/// Steps through time until the local clock shows `wanted` or later.
fn search(wanted: DateTime, zone: &TimeZone) -> i64 {
    let noon = TimeZone::UTC
        .to_timestamp(wanted.date().at(12, 0, 0, 0))
        .expect("the time is valid")
        .as_second();
    // No zone is more than 14 hours ahead of UTC.
    let mut at = noon - 12 * 3600 - 14 * 3600;
    while zone.to_datetime(timestamp_at(at)) < wanted {
        at += QUARTER_S;
    }
    // Search the last quarter hour minute by minute, because some zones changed their clocks at one
    // minute past midnight.
    let mut minutes = (at - QUARTER_S + 60..=at).step_by(60);
    minutes
        .find(|minute| zone.to_datetime(timestamp_at(*minute)) >= wanted)
        .expect("the last minute always matches")
}

/// Returns the runs on the days `first..last`, found by brute force.
fn expected(rule: Rule, quarter: i8, zone: &TimeZone, [first, last]: [Date; 2]) -> Vec<i64> {
    let mut runs = Vec::new();
    let mut day = first;
    while day < last {
        if rule.includes(day) {
            runs.push(search(day.at(quarter / 4, quarter % 4 * 15, 0, 0), zone));
        }
        day = day.tomorrow().expect("there is a next day");
    }
    // The run for a skipped day coincides with the next day's run at midnight.
    runs.dedup();
    runs
}

/// Compares all runs from the first of `days` up to, but not including, the second. `quarter` is
/// the time of day in quarter hours.
fn check(name: &str, rule: Rule, quarter: i8, days: [Date; 2]) {
    let zone = TimeZone::get(name).expect(name);
    let at: TimeOfDay = format!("{}:{:02}", quarter / 4, quarter % 4 * 15)
        .parse()
        .expect("the time is valid");
    let timing = Timing::new(rule.days(), at, None).expect("the timing is valid");
    let expected = expected(rule, quarter, &zone, days);
    let Some(first) = expected.first() else {
        return;
    };
    let mut last = Timestamp::new(first - 1, 999_999_999);
    for run in &expected {
        last = timing.next_after(last, &zone).expect("another run");
        assert_eq!(
            last,
            Timestamp::new(*run, 0),
            "{name}, {rule:?} at {at}: {}",
            timestamp_at(*run)
        );
    }
}

fn years(first: i16, count: i16) -> [Date; 2] {
    [date(first, 1, 1), date(first + count, 1, 1)]
}

#[test]
fn runs_match_brute_force_over_many_years() {
    let monthly = |day| Rule::Monthly(day, ShortMonth::LastDay);
    let rules = [
        Rule::Daily,
        Rule::Weekly(6),
        monthly(31),
        Rule::Monthly(29, ShortMonth::Skip),
        monthly(-1),
    ];
    for (number, zone) in (0..).zip(ZONES) {
        for (rule, kind) in rules.into_iter().zip(0..) {
            // Use 02:00 for the daily rule. The other rules cycle through the quarter hours from
            // midnight to 04:00, when clocks usually change.
            let quarter = if kind == 0 {
                8
            } else {
                (number + 3 * kind) % 16
            };
            check(
                zone,
                rule,
                quarter,
                years(FIRST_YEAR, rounds(2).min(YEARS as u64) as i16),
            );
        }
    }
}

fn rules() -> impl Strategy<Value = Rule> {
    let short_month = prop_oneof![Just(ShortMonth::LastDay), Just(ShortMonth::Skip)];
    let day = prop_oneof![Just(-1_i8), 1..=31_i8];
    prop_oneof![
        Just(Rule::Daily),
        (0..7_i8).prop_map(Rule::Weekly),
        (day, short_month).prop_map(|(day, short_month)| Rule::Monthly(day, short_month)),
    ]
}

proptest! {
    #![proptest_config(property_config(80))]

    #[test]
    fn any_schedule_matches_brute_force_for_a_year(
        zone in prop::sample::select(ZONES.to_vec()),
        rule in rules(),
        quarter in 0..96_i8,
        year in 0..YEARS,
    ) {
        check(zone, rule, quarter, years(FIRST_YEAR + year, 1));
    }
}

/// Returns the local times of the first `count` runs after the local time `after`.
fn runs(timing: &Timing, zone: &str, after: DateTime, count: usize) -> Vec<String> {
    let zone = TimeZone::get(zone).expect(zone);
    let after = zone
        .to_timestamp(after)
        .expect("the time is valid")
        .as_second();
    let first = timing.next_after(Timestamp::new(after, 0), &zone);
    let all = std::iter::successors(first, |last| timing.next_after(*last, &zone));
    all.take(count)
        .map(|run| {
            timestamp_at(run.secs())
                .to_zoned_datetime(zone.clone())
                .to_string()
        })
        .collect()
}

#[test]
fn daylight_saving_neither_skips_nor_repeats_a_run() {
    let at = "02:30".parse().expect("the time is valid");
    let daily = Timing::new(Days::Daily, at, None).expect("the timing is valid");
    let berlin = |month, day| {
        runs(
            &daily,
            "Europe/Berlin",
            date(2027, month, day).at(3, 0, 0, 0),
            3,
        )
    };
    let gap = berlin(3, 26);
    assert_eq!(gap[0], "2027-03-27T02:30:00+01:00[Europe/Berlin]");
    assert_eq!(
        gap[1], "2027-03-28T03:00:00+02:00[Europe/Berlin]",
        "right after the gap"
    );
    assert_eq!(gap[2], "2027-03-29T02:30:00+02:00[Europe/Berlin]");
    let overlap = berlin(10, 29);
    assert_eq!(overlap[0], "2027-10-30T02:30:00+02:00[Europe/Berlin]");
    assert_eq!(
        overlap[1], "2027-10-31T02:30:00+02:00[Europe/Berlin]",
        "the first of two"
    );
    assert_eq!(overlap[2], "2027-11-01T02:30:00+01:00[Europe/Berlin]");
}

#[test]
fn a_run_waits_until_its_window_opens() {
    let at = "12:00".parse().expect("the time is valid");
    let window = Some("mon-fri 22:00-06:00 sun 10:00-14:00".to_owned());
    let timing = Timing::new(Days::Daily, at, window).expect("the timing is valid");
    // A Friday.
    let runs = runs(&timing, "UTC", date(2027, 1, 1).at(0, 0, 0, 0), 3);
    // Saturday's run starts on Sunday, followed by Sunday's own run.
    let expected = ["2027-01-01T22:00", "2027-01-03T10:00", "2027-01-03T12:00"];
    assert_eq!(runs.len(), expected.len());
    for (run, expected) in runs.iter().zip(expected) {
        assert!(run.starts_with(expected), "{run}, expected {expected}");
    }
    for wrong in [
        "at night".to_owned(),
        format!("{}sun 10:00-14:00", "mon,".repeat(1000)),
    ] {
        assert!(Timing::new(Days::Daily, at, Some(wrong)).is_err());
    }
}
