//! Counts files by month, so that a gallery can span a library without loading it.

use jiff::tz::Offset;
use larder_core::Timestamp;
use std::collections::BTreeMap;
use std::fmt;

/// A calendar month in UTC. It is displayed as in ISO 8601, for example as `2019-07`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Month {
    year: i16,
    month: i8,
}

impl Month {
    fn containing(time: Timestamp) -> Self {
        let time = jiff::Timestamp::from_nanosecond(time.0.into())
            .expect("64 bits of nanoseconds span only 584 years");
        let date = Offset::UTC.to_datetime(time);
        Self {
            year: date.year(),
            month: date.month(),
        }
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.year, self.month)
    }
}

/// The number of files in each month that has any. The range of [`Timestamp`] allows about 7,000
/// months.
#[derive(Clone, Debug, Default)]
pub struct MonthCounts(BTreeMap<Month, usize>);

impl MonthCounts {
    /// Adds files that are sorted oldest first, with one binary search per month.
    pub fn add_sorted<T>(&mut self, mut files: &[T], date_of: impl Fn(&T) -> Timestamp) {
        while let Some(oldest) = files.first() {
            let month = Month::containing(date_of(oldest));
            let count = files.partition_point(|file| Month::containing(date_of(file)) == month);
            *self.0.entry(month).or_default() += count;
            files = &files[count..];
        }
    }

    /// Returns the months and their counts, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = (Month, usize)> {
        self.0.iter().rev().map(|(month, count)| (*month, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_cover_the_whole_range_of_times() {
        let mut counts = MonthCounts::default();
        counts.add_sorted(&[i64::MIN, -1, 0, 1], |time| Timestamp(*time));
        counts.add_sorted(&[2, i64::MAX], |time| Timestamp(*time));

        let lines: Vec<_> = counts
            .newest_first()
            .map(|(month, count)| format!("{month} {count}"))
            .collect();
        assert_eq!(lines, ["2262-04 1", "1970-01 3", "1969-12 1", "1677-09 1"]);
    }
}
