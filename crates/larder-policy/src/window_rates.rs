//! The limits of both directions as a list of windows, each with its own rates. This is another form of two
//! [`Timetable`]s, and stores nothing of its own.

use crate::weekly_window::{DAY_MINUTES, DAYS, WEEK_MINUTES, minutes_of};
use crate::{Direction, Rate, Timetable, WeekMinute};
use larder_core::Result;

/// The rates within a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowRates {
    /// The times, such as `mon-fri 08:00-18:00`.
    pub window: String,
    /// The limit of what devices send; `None` without one.
    pub up: Option<Rate>,
    /// The limit of what they receive.
    pub down: Option<Rate>,
}

/// Returns the timetable of one direction. Where windows overlap, the last one applies. Outside of all, there
/// is no limit.
///
/// # Errors
/// `Invalid` for a wrong window, and if the rate changes more than 500 times in a week.
pub fn timetable(windows: &[WindowRates], direction: Direction) -> Result<Timetable> {
    let mut rates = vec![None; usize::from(WEEK_MINUTES)];
    for WindowRates { window, up, down } in windows {
        let within = rates.iter_mut().zip(minutes_of(window)?).filter(|(_, is_within)| *is_within);
        within.for_each(|(rate, _)| *rate = if direction == Direction::Up { *up } else { *down });
    }
    let rate_at = |minute: u16| rates[usize::from(minute % WEEK_MINUTES)];
    let changes = (0..WEEK_MINUTES).filter(|minute| rate_at(*minute) != rate_at(minute + WEEK_MINUTES - 1));
    let entry = |minute: u16| {
        let day = &DAYS[usize::from(minute / DAY_MINUTES)][..3];
        format!("{day}-{},{}", clock(minute % DAY_MINUTES), Timetable::always(rate_at(minute)))
    };
    let entries: Vec<String> = changes.map(entry).collect();
    if entries.is_empty() {
        return Ok(Timetable::always(rate_at(0)));
    }
    Timetable::parse(&entries.join(" "), direction)
}

/// Returns the windows in which there is a limit. They do not overlap, and none goes beyond midnight. Days
/// with the same times and rates share a window.
pub fn windows(up: &Timetable, down: &Timetable) -> Vec<WindowRates> {
    // Each has only its times at first, and its days beside it.
    let mut found: Vec<(WindowRates, Vec<String>)> = Vec::new();
    for (day, name) in (0..).zip(DAYS) {
        let at = |minute: u16| WeekMinute::new(day, (minute / 60) as u8, (minute % 60) as u8);
        let rates: Vec<_> = (0..DAY_MINUTES).map(at).map(|at| (up.at(at), down.at(at))).collect();
        let mut end = 0;
        for run in rates.chunk_by(|one, next| one == next) {
            let start = end;
            end += run.len() as u16;
            let (up, down) = run[0];
            let times = WindowRates { window: format!("{}-{}", clock(start), clock(end)), up, down };
            let name = name[..3].to_lowercase();
            match found.iter_mut().find(|(known, _)| *known == times) {
                Some((_, days)) => days.push(name),
                None if up.is_some() || down.is_some() => found.push((times, vec![name])),
                None => {}
            }
        }
    }
    for (times, days) in found.iter_mut().filter(|(_, days)| days.len() < DAYS.len()) {
        times.window = format!("{} {}", days.join(","), times.window);
    }
    found.into_iter().map(|(window, _)| window).collect()
}

/// Returns a minute of the day as `08:00`.
fn clock(minute: u16) -> String {
    format!("{:02}:{:02}", minute / 60, minute % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(window: &str, up_mib: u32, down_mib: u32) -> WindowRates {
        let rate = |mib| (mib > 0).then(|| Rate::mib_per_s(mib));
        WindowRates { window: window.to_owned(), up: rate(up_mib), down: rate(down_mib) }
    }

    /// Returns the windows after they were saved as text, and read again.
    fn saved(given: &[WindowRates]) -> Vec<WindowRates> {
        let [up, down] = [Direction::Up, Direction::Down].map(|direction| {
            let text = timetable(given, direction).expect("the windows are valid").to_string();
            Timetable::parse(&text, direction).expect("the text is a timetable")
        });
        windows(&up, &down)
    }

    #[test]
    fn each_window_keeps_its_rates() {
        let week = [rates("mon,tue 08:00-18:30", 1, 2), rates("sat 10:00-12:00", 0, 5)];
        assert_eq!(saved(&week), week);
        let always = [rates("00:00-24:00", 3, 0)];
        assert_eq!(saved(&always), always);
        assert_eq!(timetable(&always, Direction::Up).expect("the window is valid").to_string(), "3MiB/s");
        assert_eq!(saved(&[]), []);
    }

    #[test]
    fn the_last_window_applies_also_across_the_end_of_the_week() {
        let week = [rates("sun 22:00-06:00", 1, 1), rates("mon 02:00-03:00", 0, 0)];
        let parts = ["mon 00:00-02:00", "mon 03:00-06:00", "sun 22:00-24:00"];
        assert_eq!(saved(&week), parts.map(|window| rates(window, 1, 1)));
        assert!(timetable(&[rates("at night", 1, 1)], Direction::Up).is_err());
    }
}
