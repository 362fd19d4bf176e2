//! Draws the bar charts of the report as SVG.

use std::io;

use crate::table::line::Line;

/// The row, title and unit of each panel.
const PANELS: [(&str, &str, &str); 8] = [
    ("tls_warm_1", "Download over TLS", "MiB/s"),
    ("put_synced", "WebDAV upload, synced", "MiB/s"),
    ("small_put_synced", "Small uploads, synced", "files/s"),
    ("list_100k", "WebDAV listing", "entries/s"),
    ("seq_write", "Mount, large write", "MiB/s"),
    ("create", "Mount, small writes", "files/s"),
    ("home_grep", "grep -r at 50 ms", "seconds"),
    ("home_photos", "30 photos at 50 ms", "seconds"),
];
const COLUMNS: usize = 2;
// Sizes in pixels.
const PANEL_WIDTH: usize = 400;
/// Leaves room for a title and five contenders.
const PANEL_HEIGHT: usize = 130;
const LABEL_WIDTH: usize = 95;
const BAR_WIDTH: f64 = 220.0;
const LINE_HEIGHT: usize = 20;
const MARGIN: usize = 20;
const STYLE: &str = "
text { font: 13px sans-serif; fill: #1f2328 }
.title { font-weight: bold }
.page { fill: #fff } .larder { fill: #1a7f5a } .peer { fill: #98a1ab }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } .peer { fill: #59636e } }
";

/// Returns the SVG document.
///
/// # Errors
/// Fails if `lines` lacks the row of a panel.
pub fn draw(lines: &[Line]) -> io::Result<String> {
    let width = MARGIN + COLUMNS * PANEL_WIDTH;
    let height = PANELS.len().div_ceil(COLUMNS) * PANEL_HEIGHT;
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}">
<style>{STYLE}</style>
<rect class="page" width="100%" height="100%"/>
"#
    );

    for (index, (id, title, unit)) in PANELS.into_iter().enumerate() {
        let line = super::find(lines, id)?;
        let better = if line.lower_is_better { "less" } else { "more" };
        let title = format!("{title} ({unit}, {better} is better)");
        let x = MARGIN + index % COLUMNS * PANEL_WIDTH;
        let y = MARGIN + index / COLUMNS * PANEL_HEIGHT;
        svg += &draw_panel(&title, line, x, y);
    }
    Ok(svg + "</svg>\n")
}

fn draw_panel(title: &str, line: &Line, x: usize, mut y: usize) -> String {
    let ours = line.larder.iter().map(|cell| ("larder", "Larder", cell));
    let peers = line
        .peers
        .iter()
        .map(|(name, cell)| ("peer", name.as_str(), cell));
    let bars: Vec<_> = ours.chain(peers).collect();
    let largest = bars.iter().map(|(.., cell)| cell.value).fold(0.0, f64::max);

    let mut svg = format!("<text class=\"title\" x=\"{x}\" y=\"{y}\">{title}</text>\n");
    for (class, name, cell) in bars {
        y += LINE_HEIGHT;
        let width = (BAR_WIDTH * cell.value / largest).round().max(1.0) as usize;
        svg += &format!(
            r#"<text x="{x}" y="{y}">{name}</text>
<rect class="{class}" x="{bar_x}" y="{bar_y}" width="{width}" height="15"/>
<text x="{figure_x}" y="{y}">{figure}</text>
"#,
            bar_x = x + LABEL_WIDTH,
            bar_y = y - 12,
            figure_x = x + LABEL_WIDTH + width + 6,
            figure = cell.figure(),
        );
    }
    svg
}
