//! Draws QR codes in the terminal.

use qrcodegen::{QrCode, QrCodeEcc};

/// Width of a QR code's quiet zone, in modules. The standard asks for four, but two are enough on a
/// screen.
const QUIET_ZONE: i32 = 2;

/// Renders `link` as a QR code for the terminal: black on white, with two modules per character.
pub fn render(link: &str) -> String {
    let Ok(code) = QrCode::encode_text(link, QrCodeEcc::Low) else {
        return String::new();
    };
    let coordinates = -QUIET_ZONE..code.size() + QUIET_ZONE;
    let mut text = "\n".to_owned();
    for y in coordinates.clone().step_by(2) {
        text += "  \x1b[38;5;16;48;5;231m";
        text.extend(coordinates.clone().map(|x| {
            match (code.get_module(x, y), code.get_module(x, y + 1)) {
                (true, true) => '█',
                (true, false) => '▀',
                (false, true) => '▄',
                (false, false) => ' ',
            }
        }));
        text += "\x1b[0m\n";
    }
    text + "\n"
}
