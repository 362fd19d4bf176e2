//! Validates offers. An offer's metadata is never modified, because it is signed.

use crate::RoomLimits;
use larder_core::{ByteSize, Error, ErrorKind, ErrorParams, Name, Result};
use larder_rest_proto::{
    MAX_ROOM_FILES, MAX_ROOM_FOLDERS, ROOM_CHUNK_BYTES, RoomFile, RoomOffer, RoomTransfer,
    room_folder_count,
};

/// The largest integer that JavaScript can represent exactly.
const MAX_SIZE_BYTES: u64 = (1 << 53) - 1;
/// The maximum length of a path in a file list in bytes, matching `PATH_MAX` on Linux.
const MAX_PATH_BYTES: usize = 4096;
/// The maximum length of a signature, hash or media type, in bytes.
const MAX_FIELD_BYTES: usize = 160;
/// The maximum length of a reason, in characters.
const MAX_REASON_CHARS: usize = 300;

/// Validates an offer, and returns its transfer metadata without the IDs.
///
/// # Errors
/// `Invalid`; `TooLarge` or `Unsupported` for a file that the limits reject.
pub(crate) fn validate(offer: &RoomOffer, limits: &RoomLimits) -> Result<RoomTransfer> {
    Name::new(&offer.filename).map_err(|error| error.context("filename"))?;
    let chunk_size = offer.chunk_size.unwrap_or(ROOM_CHUNK_BYTES);
    if !(16_384..=524_288).contains(&chunk_size) {
        return Err(Error::invalid("chunk_size: expected 16384 to 524288"));
    }
    if offer.file_size > MAX_SIZE_BYTES {
        return Err(Error::invalid(format!(
            "file_size: expected at most {MAX_SIZE_BYTES}"
        )));
    }
    let mime_type = validate_field("mime_type", &offer.mime_type)?;
    if let Some(attributes) = &offer.attributes {
        validate_field("attributes.signature", &attributes.signature)?;
    }

    if offer.files.is_empty() {
        check_size(&offer.filename, offer.file_size, limits)?;
        limits
            .types
            .check_name(&offer.filename, mime_type.as_deref())?;
    } else {
        check_list(&offer.files, offer.file_size, limits)?;
    }

    Ok(RoomTransfer {
        receiver_id: offer.receiver_id.clone(),
        filename: offer.filename.clone(),
        file_size: offer.file_size,
        mime_type,
        file_count: offer.files.len() as u64,
        attributes: offer.attributes.clone(),
        chunk_size,
        total_chunks: offer.file_size.div_ceil(chunk_size.into()),
        offer_sealed: offer.sealed,
        signature: validate_field("signature", &offer.signature)?,
        ..RoomTransfer::default()
    })
}

fn check_list(files: &[RoomFile], total_bytes: u64, limits: &RoomLimits) -> Result<()> {
    if files.len() > MAX_ROOM_FILES || room_folder_count(files) > MAX_ROOM_FOLDERS {
        let message =
            format!("files: more than {MAX_ROOM_FILES}, or more than {MAX_ROOM_FOLDERS} folders");
        return Err(Error::new(ErrorKind::TooLarge, message)
            .with_hint("send them in batches, or as an archive"));
    }

    let sum = files
        .iter()
        .try_fold(0_u64, |sum, file| sum.checked_add(file.size));
    if sum != Some(total_bytes) {
        return Err(Error::invalid(
            "file_size: expected the sum of the sizes in `files`",
        ));
    }

    for RoomFile { path, size, .. } in files {
        let folder = path.strip_suffix('/');
        if path.len() > MAX_PATH_BYTES || (folder.is_some() && *size > 0) {
            return Err(Error::invalid(
                "files: a path is too long, or a folder has a size",
            ));
        }
        for name in folder.unwrap_or(path).split('/') {
            Name::new(name).map_err(|error| error.context("files"))?;
        }
        if folder.is_none() {
            check_size(path, *size, limits)?;
            limits.types.check_name(path, None)?;
        }
    }
    Ok(())
}

fn check_size(name: &str, size_bytes: u64, limits: &RoomLimits) -> Result<()> {
    let Some(max) = limits.max_file_bytes.filter(|max| size_bytes > *max) else {
        return Ok(());
    };
    let message = format!(
        "{name}: this server only relays files of up to {}",
        ByteSize(max)
    );
    Err(Error::new(ErrorKind::TooLarge, message).with_params(ErrorParams::max(max)))
}

/// Returns the memory used by a file list.
pub(crate) fn list_bytes(files: &[RoomFile]) -> usize {
    files
        .iter()
        .map(|file| size_of::<RoomFile>() + file.path.len())
        .sum()
}

/// Validates an opaque field that is only relayed.
///
/// # Errors
/// `Invalid` if it is too long or contains control characters.
pub(crate) fn validate_field(field: &str, text: &Option<String>) -> Result<Option<String>> {
    if text
        .as_ref()
        .is_some_and(|text| text.len() > MAX_FIELD_BYTES || text.contains(char::is_control))
    {
        return Err(Error::invalid(format!(
            "{field}: expected at most {MAX_FIELD_BYTES} printable characters"
        )));
    }
    Ok(text.clone())
}

/// Truncates text for display, and strips control characters and bidirectional overrides.
pub(crate) fn sanitize(text: &str, max_chars: usize) -> String {
    let without_bidi = text
        .trim()
        .chars()
        .filter(|c| !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'));
    without_bidi
        .filter(|character| !character.is_control())
        .take(max_chars)
        .collect()
}

/// Sanitizes the reason given for a rejection or failure, as `sanitize` does.
pub(crate) fn sanitize_reason(text: &str) -> String {
    sanitize(text, MAX_REASON_CHARS)
}

/// Returns true if `text` consists of this many hexadecimal digits.
pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
