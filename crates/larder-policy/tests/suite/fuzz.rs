//! Fuzzes the parsers for rules, rate limits and schedules, whose input comes from users and
//! servers. No input may cause a panic.

use larder_core::{DrivePath, NodeKind};
use larder_policy::duration::MAX_DURATION;
use larder_policy::schedule::{Days, TimeOfDay, Timing};
use larder_policy::selective_sync::Rules;
use larder_policy::{Direction, Rate, Timetable, WeekMinute, parse_duration, parse_size};
use larder_testkit::fuzz_text;

#[test]
fn rules_never_panic_and_round_trip() {
    let at = DrivePath::parse("Films/a b/\u{e4}.mkv").expect("the path is valid");
    let texts = [
        "# films\nexclude Films/**/*.[m-p]kv\npin \"a b\"\n",
        "on-demand Work/old --no-subfolders\npin a\\x2Ab/\u{e9}\\ c\nexclude [!\u{e4}-\u{fc}]?*\n",
    ];
    fuzz_text(&texts, |text| {
        let Ok(rules) = text.parse::<Rules>() else {
            return;
        };
        rules.placement(&at, NodeKind::File);
        let printed = rules.to_string();
        assert_eq!(
            printed
                .parse::<Rules>()
                .expect("its own output is valid")
                .to_string(),
            printed
        );
    });
}

#[test]
fn timetables_never_panic_and_round_trip() {
    let texts = [
        "08:00,512k Sat-10:00,10M:100k 23:00,off",
        "2 MiB/s mon-fri 08:00-18:00 sat 22:00-06:00",
        "0 mon-fri 08:00-18:00",
    ];
    fuzz_text(&texts, |text| {
        let Ok(timetable) = Timetable::parse(text, Direction::Up) else {
            return;
        };
        let again = Timetable::parse(&timetable.to_string(), Direction::Up);
        assert_eq!(again.expect("its own output is valid"), timetable);
        let left = timetable.pause_minutes_left(WeekMinute::new(0, 12, 0));
        assert!(left.is_none_or(|minutes| minutes > 0));
    });
}

#[test]
fn amounts_never_panic_and_stay_in_bounds() {
    fuzz_text(
        &["1.5 GiB", "500KiB/s", "8Mbit/s", "1h30m", "250ms"],
        |text| {
            drop(parse_size(text));
            assert!(parse_duration(text).unwrap_or_default() <= MAX_DURATION);
            let Ok(rate) = text.parse::<Rate>() else {
                return;
            };
            assert_eq!(
                rate.to_string()
                    .parse::<Rate>()
                    .expect("its own output is valid"),
                rate
            );
        },
    );
}

#[test]
fn schedules_never_panic() {
    let noon: TimeOfDay = "12:00".parse().expect("the time is valid");
    fuzz_text(&["02:05", "monday", "mon-fri 20:00-06:00"], |text| {
        drop(Days::weekly(text));
        drop(Timing::new(Days::Daily, noon, Some(text.to_owned())));
        let Ok(at) = text.parse::<TimeOfDay>() else {
            return;
        };
        assert_eq!(
            at.to_string()
                .parse::<TimeOfDay>()
                .expect("its own output is valid"),
            at
        );
    });
}
