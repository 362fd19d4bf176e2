//! Draws QR codes in the terminal.

use qrcodegen::{QrCode, QrCodeEcc};

/// Width of a QR code's quiet zone, in modules. The standard asks for four, but two are enough on a
/// screen.
const QUIET_ZONE: i32 = 2;
/// The escape sequence that selects black text on a white background.
const BLACK_ON_WHITE: &str = "\x1b[38;5;16;48;5;231m";
/// The escape sequence that restores the terminal's colors.
const RESET_COLORS: &str = "\x1b[0m";

/// Renders `link` as a QR code for the terminal: black on white, with two modules per character.
pub fn render(link: &str) -> String {
    let Ok(code) = QrCode::encode_text(link, QrCodeEcc::Low) else {
        return String::new();
    };
    let coordinates = -QUIET_ZONE..code.size() + QUIET_ZONE;
    let mut text = "\n".to_owned();
    for y in coordinates.clone().step_by(2) {
        text += "  ";
        text += BLACK_ON_WHITE;
        text.extend(coordinates.clone().map(|x| {
            match (code.get_module(x, y), code.get_module(x, y + 1)) {
                (true, true) => '█',
                (true, false) => '▀',
                (false, true) => '▄',
                (false, false) => ' ',
            }
        }));
        text += RESET_COLORS;
        text += "\n";
    }
    text + "\n"
}
