//! The days on which a schedule runs. Servers store them as JSON, so the variants must not be
//! renamed.

use crate::weekly_window::{DAY_NAMES, parse_day};
use jiff::civil::Date;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// The number of days in the longest month.
const MAX_MONTH_DAYS: i8 = 31;
/// The day number that users enter for the last day of the month.
const LAST_DAY: i8 = -1;

/// The days on which a schedule runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Days {
    /// Every day.
    Daily,
    /// One day per week, where 0 is Monday.
    Weekly(i8),
    /// One day per month, from 1 to 31.
    Monthly {
        /// The day.
        day: i8,
        /// What to do in months that do not have this day.
        short_month: ShortMonth,
    },
}

/// What a monthly schedule does in a month that is too short for its day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShortMonth {
    /// Run on the last day of the month.
    #[default]
    LastDay,
    /// Skip the month.
    Skip,
}

impl Days {
    /// Parses a day of the week, such as `monday`, `Tue`, or `1` for Monday. Sunday is either 7
    /// (ISO 8601) or 0 (cron).
    ///
    /// # Errors
    /// `Invalid` if `text` is not a day of the week.
    pub fn weekly(text: &str) -> Result<Self> {
        let day = match text.parse::<i8>() {
            // Shift so that Monday is 0 and Sunday is 6.
            Ok(number @ 0..=7) => Some((number + 6) % 7),
            _ => parse_day(text).and_then(|day| i8::try_from(day).ok()),
        };
        day.map(Days::Weekly).ok_or_else(|| {
            Error::invalid(format!(
                "invalid day {text:?}: expected a day such as monday"
            ))
        })
    }

    /// Creates a monthly schedule for `day`, which is 1 to 31, or -1 for the last day of the month.
    ///
    /// # Errors
    /// `Invalid` if `day` is out of range.
    pub fn monthly(day: i8, short_month: ShortMonth) -> Result<Self> {
        match day {
            LAST_DAY => Ok(Days::Monthly {
                day: MAX_MONTH_DAYS,
                short_month: ShortMonth::LastDay,
            }),
            1..=MAX_MONTH_DAYS => Ok(Days::Monthly { day, short_month }),
            _ => Err(Error::invalid(format!(
                "invalid day {day}: expected 1 to 31, or -1 for the last day"
            ))),
        }
    }

    /// Returns the lowercase name of the weekday, or `None` if the schedule is not weekly.
    pub fn day_of_week(self) -> Option<String> {
        let Days::Weekly(day) = self else { return None };
        let name = DAY_NAMES.get(usize::try_from(day).ok()?)?;
        Some(name.to_ascii_lowercase())
    }

    /// Returns the day of the month (-1 for the last day), or `None` if the schedule is not
    /// monthly.
    pub fn day_of_month(self) -> Option<i8> {
        match self {
            Days::Monthly {
                day: MAX_MONTH_DAYS,
                short_month: ShortMonth::LastDay,
            } => Some(LAST_DAY),
            Days::Monthly { day, .. } => Some(day),
            Days::Daily | Days::Weekly(_) => None,
        }
    }

    /// Returns true if `date` is one of the days.
    pub(super) fn includes(self, date: Date) -> bool {
        match self {
            Days::Daily => true,
            Days::Weekly(day) => date.weekday().to_monday_zero_offset() == day,
            Days::Monthly { day, short_month } => {
                let last = date.days_in_month();
                let day = if short_month == ShortMonth::LastDay {
                    day.min(last)
                } else {
                    day
                };
                date.day() == day
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_days_by_name_or_number() {
        for text in ["monday", "Mon", "1"] {
            assert_eq!(Days::weekly(text).expect(text), Days::Weekly(0));
        }
        for text in ["sunday", "0", "7"] {
            assert_eq!(
                Days::weekly(text)
                    .expect(text)
                    .day_of_week()
                    .expect("there is a day"),
                "sunday"
            );
        }
        for text in ["", "m", "8", "-1", "mon-fri"] {
            assert!(Days::weekly(text).is_err(), "{text}");
        }
        let last = Days::monthly(-1, ShortMonth::Skip).expect("the day is valid");
        assert_eq!((last.day_of_month(), last.day_of_week()), (Some(-1), None));
        assert_eq!(
            Days::monthly(31, ShortMonth::Skip)
                .expect("the day is valid")
                .day_of_month(),
            Some(31)
        );
        for day in [0, -2, 32] {
            assert!(Days::monthly(day, ShortMonth::Skip).is_err(), "{day}");
        }
    }
}
