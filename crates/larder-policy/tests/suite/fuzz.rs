//! Fuzzes the parsers for amounts and schedules, whose input comes from users and servers. No input
//! may cause a panic.

use larder_policy::duration::MAX_DURATION;
use larder_policy::schedule::{Days, TimeOfDay, Timing};
use larder_policy::{Rate, parse_duration, parse_size};
use larder_testkit::fuzz_text;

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
