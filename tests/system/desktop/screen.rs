//! Uses a desktop as a person does: by the colors and words on the screen, with mouse and keyboard.

use super::session::Desktop;
use crate::support::within;
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

pub type Color = [u8; 3];
type Point = (usize, usize);

impl Desktop {
    /// Opens a folder of the project in a window that fills the screen.
    pub fn open(&self, file_manager: &str, folder: &str) {
        self.spawn(&format!("{file_manager} $D/{folder}"));
        let title = folder.trim_start_matches("../");
        self.wait_for_output("xdotool getactivewindow getwindowname", title);
        self.sh("xdotool getactivewindow windowmove 0 0 windowsize 1400 970 mousemove 1390 500");
    }

    /// Returns the width of the screen, and its pixels.
    fn screen(&self) -> (usize, Vec<Color>) {
        // The format is that of xwd(1): a header of big-endian numbers, and BGRX pixels at the end.
        let dump = fs::read(self.home().join("Xvfb_screen0")).expect("the screen is read");
        let field = |index: usize| u32::from_be_bytes(dump.as_chunks().0[index]) as usize;
        let (width, height) = (field(4), field(5));
        let (pixels, _) = dump[dump.len() - 4 * width * height..].as_chunks();

        (
            width,
            pixels
                .iter()
                .map(|&[blue, green, red, _]| [red, green, blue])
                .collect(),
        )
    }

    /// Counts the separate areas of at least `min_pixels` whose colors satisfy `is_match`.
    pub fn count_areas(&self, min_pixels: usize, is_match: impl Fn(Color) -> bool) -> usize {
        let (width, pixels) = self.screen();
        let mut matches = BTreeSet::new();
        for (index, &[red, green, blue]) in pixels.iter().enumerate() {
            let is_gray = red == green && green == blue;
            if !is_gray && is_match([red, green, blue]) {
                matches.insert(index);
            }
        }

        let mut areas = 0;
        while let Some(first) = matches.pop_first() {
            let mut pending = vec![first];
            let mut size = 0;
            while let Some(index) = pending.pop() {
                size += 1;
                // Steps of several pixels cross the lines that are drawn on an emblem.
                for step in (1..=4).flat_map(|pixels| [pixels, pixels * width]) {
                    pending.extend(matches.take(&(index + step)));
                    pending.extend(matches.take(&index.wrapping_sub(step)));
                }
            }
            if size >= min_pixels {
                areas += 1;
            }
        }
        areas
    }

    /// Returns the center of the lowest place where the screen shows `text`.
    pub fn find(&self, text: &str) -> Option<Point> {
        self.find_all(text).into_iter().max_by_key(|(_, y)| *y)
    }

    /// Waits for a file's name under its icon. A status bar can show the name as well.
    #[track_caller]
    pub fn wait_for_icon(&self, name: &str) -> Point {
        const STATUS_BAR_TOP: usize = 900;
        let mut found = None;
        self.wait_until(&format!("the icon of {name:?}"), || {
            // Thunar sometimes selects the first file, and a selected name is not recognized.
            self.sh("xdotool mousemove 900 600 click 1");
            let mut places = self.find_all(name).into_iter();
            found = places.find(|(_, y)| *y < STATUS_BAR_TOP);
            found.is_some()
        });
        found.expect("the wait has succeeded")
    }

    /// Returns the center of each place where the screen shows `text`.
    fn find_all(&self, text: &str) -> Vec<Point> {
        let (width, pixels) = self.screen();
        let mut image = format!("P5 {width} {} 255\n", pixels.len() / width).into_bytes();
        // In the blue channel, a selection is too light to disturb the words next to it.
        image.extend(pixels.iter().map(|[_, _, blue]| blue));
        fs::write(self.home().join(".screen.pgm"), image).expect("the image is written");
        let table = self.sh("tesseract .screen.pgm - --psm 11 --dpi 100 tsv");

        // Each row has a word's left edge, top edge, width and height in columns 6 to 9.
        let rows = table.lines().map(|row| row.split('\t').collect::<Vec<_>>());
        let words: Vec<_> = rows
            .filter(|row| row.get(11).is_some_and(|word| !word.is_empty()))
            .collect();

        // Spaces and the case of letters are not recognized reliably.
        let wanted = text.replace(' ', "").to_lowercase();
        let found = (0..words.len())
            .map(|start| &words[start..])
            .filter(|rows| {
                let phrase: String = rows.iter().take(5).map(|row| row[11]).collect();
                phrase
                    .to_lowercase()
                    .find(&wanted)
                    .is_some_and(|start| start < rows[0][11].len())
            });
        let center = |row: &[&str]| {
            let [left, top, width, height] =
                [6, 7, 8, 9].map(|column| row[column].parse().unwrap_or(0));
            (left + width / 2, top + height / 2)
        };
        found.map(|rows| center(&rows[0])).collect()
    }

    #[track_caller]
    pub fn wait_for_text(&self, text: &str) -> Point {
        let mut found = None;
        self.wait_until(&format!("{text:?} on the screen"), || {
            found = self.find(text);
            found.is_some()
        });
        found.expect("the wait has succeeded")
    }

    #[track_caller]
    pub fn click(&self, text: &str) {
        let (x, y) = self.wait_for_text(text);
        self.sh(&format!("xdotool mousemove {x} {y} click 1"));
    }

    /// Repeats the xdotool command `input` until it has had its effect. Programs ignore input while
    /// they load a folder, close a menu or update their actions, and nothing tells when that ends.
    #[track_caller]
    pub fn repeat_input(&self, input: &str, mut has_worked: impl FnMut() -> bool) {
        self.wait_until(&format!("the effect of {input:?}"), || {
            self.sh(&format!("xdotool {input}"));
            within(Duration::from_secs(8), &mut has_worked) || has_worked()
        });
    }

    /// Waits for one of Larder's dialogs to show `text`, and types `input` and the Enter key.
    #[track_caller]
    pub fn answer(&self, text: &str, input: &str) {
        self.wait_for_text(text);
        let dialog = self.sh("xdotool search --onlyvisible --name '^Larder$'");
        self.sh(&format!(
            "xdotool windowactivate --sync {dialog} type '{input}'; xdotool key Return"
        ));
        self.wait_until("the dialog to close", || {
            self.run(&format!("xdotool getwindowname {dialog}")).code() != 0
        });
    }
}

/// Returns true if no channel of two colors differs by more than `tolerance`.
pub fn is_near(a: Color, b: Color, tolerance: u8) -> bool {
    (0..3).all(|channel| a[channel].abs_diff(b[channel]) <= tolerance)
}
