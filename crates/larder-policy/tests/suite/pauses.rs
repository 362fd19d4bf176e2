//! Tests rate limits of 0 (which pause all transfers), disabled limits, and the text form of
//! limits.

use larder_policy::{Direction, Timetable, WeekMinute};

const MON: u8 = 0;
const FRI: u8 = 4;
const SUN: u8 = 6;

fn parse(text: &str) -> Timetable {
    Timetable::parse(text, Direction::Up).expect(text)
}

#[test]
fn zero_limit_pauses_until_the_window_closes() {
    let office = parse("0 mon-fri 08:00-18:00");
    let at = |day, hour, minute| office.pause_minutes_left(WeekMinute::new(day, hour, minute));
    assert_eq!([at(MON, 7, 59), at(MON, 8, 0)], [None, Some(600)]);
    assert_eq!([at(FRI, 17, 59), at(FRI, 18, 0)], [Some(1), None]);
    assert_eq!(
        (
            office.rate_at(WeekMinute::new(MON, 12, 0)),
            office.lowest_rate()
        ),
        (None, None)
    );
    assert!(office.has_pauses() && !office.is_off() && !office.is_constant());
    // A window that wraps around the end of the week.
    let nights = Timetable::with_windows(" 0 ", "sun 22:00-06:00").expect("the window is valid");
    let at = |day, hour| nights.pause_minutes_left(WeekMinute::new(day, hour, 0));
    assert_eq!(
        [at(SUN, 21), at(SUN, 22), at(MON, 5), at(MON, 6)],
        [None, Some(480), Some(60), None]
    );
}

#[test]
fn only_zero_with_a_window_is_a_pause() {
    for text in [
        "off",
        "2MiB/s",
        "2MiB/s 08:00-18:00",
        "08:00,512k 18:00,off",
    ] {
        let limit = parse(text);
        assert!(
            !limit.has_pauses()
                && limit
                    .pause_minutes_left(WeekMinute::new(MON, 12, 0))
                    .is_none(),
            "{text}"
        );
    }
    for (text, why) in [
        ("0", "needs a time window"),
        ("0 00:00-24:00", "never ends"),
        // In rclone, this means no limit.
        ("08:00,0 18:00,off", "has no valid rate"),
        ("0B/s 08:00-18:00", "is not between"),
    ] {
        let error = Timetable::parse(text, Direction::Up)
            .expect_err(text)
            .to_string();
        assert!(error.contains(why), "{text}: {error}");
    }
}

#[test]
fn a_timetable_is_printed_as_it_was_written() {
    for text in [
        "2M",
        "off",
        "08:00,2M 18:00,off",
        "2 MiB/s mon-fri 08:00-18:00",
        "0 22:00-06:00",
    ] {
        assert_eq!(parse(&format!(" {text} ")).to_string(), text);
    }
    assert_eq!(
        parse("1M  mon,sat  08:00-09:00").to_string(),
        "1M mon,sat 08:00-09:00"
    );
    assert!(parse("off 08:00-18:00").is_off() && !parse("1M 08:00-18:00").is_off());
}

#[test]
fn a_disabled_limit_can_be_enabled_again() {
    for text in ["2MiB/s", "1MiB/s mon-fri 08:00-18:00"] {
        let disabled = parse(text).disabled();
        assert!(
            disabled.is_off() && disabled.clone().disabled() == disabled,
            "{disabled}"
        );
        assert_eq!(parse(&disabled.to_string()), disabled);
        assert_eq!(
            (
                disabled.enabled(Direction::Up),
                parse(text).enabled(Direction::Up)
            ),
            (parse(text), parse(text))
        );
    }
    assert_eq!(parse("off").disabled(), parse("off"));
}

#[test]
fn enabling_a_limit_keeps_its_direction() {
    for direction in [Direction::Up, Direction::Down] {
        let limit = Timetable::parse("08:00,10M:100k", direction).expect("the limit is valid");
        assert_eq!(limit.clone().disabled().enabled(direction), limit);
    }
}
