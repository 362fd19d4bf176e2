//! Restricts which media types may be sent, based on a file's name and leading bytes. This only
//! guards against honest mistakes, since two cooperating users can always wrap or encrypt a file.

use larder_core::{Error, ErrorKind, Result};
use std::fmt;
use std::str::FromStr;

const ZIP: &str = "application/zip";
/// Substrings of the media types whose files are zip archives.
const ZIP_BASED_TYPES: [&str; 5] = [
    "zip",
    "openxmlformats",
    "opendocument",
    "java-archive",
    "android.package",
];
/// Magic bytes, with their offset and the type they indicate. Sources: WHATWG MIME Sniffing § 6,
/// and magic(5).
const MAGIC: [(usize, &[u8], &str); 16] = [
    (0, b"\x89PNG\r\n\x1a\n", "image/png"),
    (0, b"\xff\xd8\xff", "image/jpeg"),
    (0, b"GIF87a", "image/gif"),
    (0, b"GIF89a", "image/gif"),
    (8, b"WEBPVP", "image/webp"),
    (0, b"%PDF-", "application/pdf"),
    (0, b"PK\x03\x04", ZIP),
    (0, b"PK\x05\x06", ZIP),
    (0, b"\x1f\x8b\x08", "application/gzip"),
    (0, b"7z\xbc\xaf\x27\x1c", "application/x-7z-compressed"),
    (0, b"Rar!\x1a\x07", "application/x-rar-compressed"),
    (0, b"\x7fELF", "application/x-executable"),
    (0, b"\xcf\xfa\xed\xfe", "application/x-executable"),
    (0, b"MZ", "application/x-msdownload"),
    (0, b"#!/", "application/x-sh"),
    (0, b"\0asm", "application/wasm"),
];

/// A media type filter, such as `image/*,application/pdf,!image/gif`. A type is rejected if it
/// matches an entry that starts with `!`, or if there are entries without `!` and it matches none
/// of them. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MediaTypes(Vec<String>);

impl MediaTypes {
    /// Returns true if all files may be sent.
    pub(crate) fn allows_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks the type implied by a file's name, and the type that the sender has `declared`.
    pub(crate) fn check_name(&self, name: &str, declared: Option<&str>) -> Result<()> {
        if self.allows_all() {
            return Ok(());
        }
        self.check(name, type_from_name(name))?;
        let declared = declared
            .and_then(|media| media.split(';').next())
            .filter(|media| !media.is_empty());
        if let Some(media) = declared {
            self.check(name, &media.trim().to_ascii_lowercase())?;
        }
        Ok(())
    }

    /// Checks the leading bytes of a file whose name has already been accepted.
    pub(crate) fn check_magic(&self, name: &str, leading_bytes: &[u8]) -> Result<()> {
        let by_name = type_from_name(name);
        let by_magic = MAGIC.iter().find(|(offset, magic, _)| {
            leading_bytes.get(*offset..offset + magic.len()) == Some(magic)
        });
        match by_magic.map(|(.., media)| *media) {
            Some(ZIP) if ZIP_BASED_TYPES.iter().any(|part| by_name.contains(part)) => Ok(()),
            Some(media) => self.check(name, media),
            // The name implies a type with known magic bytes, but the content lacks them, so treat
            // the type as unknown. Scripts are exempt, because they do not need a shebang line.
            None if by_name != "application/x-sh"
                && MAGIC.iter().any(|(.., media)| *media == by_name) =>
            {
                self.check(name, "application/octet-stream")
            }
            None => Ok(()),
        }
    }

    fn check(&self, name: &str, media: &str) -> Result<()> {
        let matches = |entry: &str| match entry.strip_suffix('*') {
            Some(prefix) => media.starts_with(prefix),
            None => entry == media,
        };
        let mut allow_list = self.0.iter().filter(|entry| !entry.starts_with('!'));
        let mut deny_list = self.0.iter().filter_map(|entry| entry.strip_prefix('!'));

        let has_allow_list = self.0.iter().any(|entry| !entry.starts_with('!'));
        let is_allowed = !has_allow_list || allow_list.any(|entry| matches(entry));
        let is_denied = deny_list.any(matches);
        if is_allowed && !is_denied {
            return Ok(());
        }
        let message = format!("{name}: this server does not relay files of type {media}");
        Err(Error::new(ErrorKind::Unsupported, message)
            .with_hint(format!("the server's type filter is {self}")))
    }
}

fn type_from_name(name: &str) -> &'static str {
    match name.rsplit_once('.') {
        // `mime_guess` has no specific type for these extensions.
        Some((_, extension))
            if extension.eq_ignore_ascii_case("exe") || extension.eq_ignore_ascii_case("dll") =>
        {
            "application/x-msdownload"
        }
        _ => mime_guess::from_path(name)
            .first_raw()
            .unwrap_or("application/octet-stream"),
    }
}

impl FromStr for MediaTypes {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut entries = Vec::new();
        for entry in text
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
        {
            let is_word = |word: &str| {
                !word.is_empty()
                    && word
                        .bytes()
                        .all(|b| b.is_ascii_alphanumeric() || b"+-._".contains(&b))
            };
            let parts = entry.strip_prefix('!').unwrap_or(entry).split_once('/');
            if !parts.is_some_and(|(top, sub)| is_word(top) && (sub == "*" || is_word(sub))) {
                return Err(Error::invalid(format!(
                    "{entry:?}: expected a type such as image/* or !text/html"
                )));
            }
            entries.push(entry.to_ascii_lowercase());
        }
        Ok(Self(entries))
    }
}

impl fmt::Display for MediaTypes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}
