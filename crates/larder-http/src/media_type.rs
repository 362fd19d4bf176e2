//! Derives a file's media type from its name.

/// The type of unknown content. Source: RFC 2046 § 4.5.1.
const UNKNOWN: &str = "application/octet-stream";

/// Returns the media type for the extension of `name`, or else `application/octet-stream`.
pub fn media_type(name: &str) -> &'static str {
    let Some((stem, extension)) = name.rsplit_once('.') else {
        return UNKNOWN;
    };
    // Finder's `._photo.jpg` holds attributes, so clients must not treat it as an image.
    if stem.is_empty() || stem.starts_with("._") {
        return UNKNOWN;
    }

    // Sony, Canon and Fujifilm cameras use this extension, which `mime_guess` lacks.
    if extension.eq_ignore_ascii_case("hif") {
        return "image/heif";
    }
    mime_guess::from_ext(extension)
        .first_raw()
        .unwrap_or(UNKNOWN)
}
