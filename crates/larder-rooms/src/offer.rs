//! Checks what a participant offers. It changes nothing of it, because the description is signed.

use crate::RoomLimits;
use larder_core::{ByteSize, Error, ErrorKind, Name, Result};
use larder_messages::{
    ROOM_CHUNK_BYTES, ROOM_FILES_MAX, ROOM_FOLDERS_MAX, RoomFile, RoomOffer, RoomTransfer, room_folder_count,
};

/// The largest number that JavaScript holds exactly.
const SIZE_MAX_BYTES: u64 = (1 << 53) - 1;
/// The longest path in a list, in bytes. Source: PATH_MAX of Linux.
const PATH_MAX_BYTES: usize = 4096;
/// The longest signature, hash or media type, in bytes.
const FIELD_MAX_BYTES: usize = 160;
/// The most letters of a reason.
const REASON_MAX_LETTERS: usize = 300;

/// Returns the description of a valid offer, without the ids.
///
/// # Errors
/// `Invalid`; `TooLarge` and `Unsupported` for a file that the limits refuse.
pub(crate) fn described(offer: &RoomOffer, limits: &RoomLimits) -> Result<RoomTransfer> {
    Name::new(&offer.filename).map_err(|error| error.about("filename"))?;
    let chunk_size = offer.chunk_size.unwrap_or(ROOM_CHUNK_BYTES);
    if !(16 << 10..=512 << 10).contains(&chunk_size) {
        return Err(Error::invalid("chunk_size: expected 16384 to 524288"));
    }
    if offer.file_size > SIZE_MAX_BYTES {
        return Err(Error::invalid(format!("file_size: expected at most {SIZE_MAX_BYTES}")));
    }
    let mime_type = short("mime_type", &offer.mime_type)?;
    if offer.files.is_empty() {
        check_size(&offer.filename, offer.file_size, limits)?;
        limits.types.check_name(&offer.filename, mime_type.as_deref())?;
    } else {
        check_list(&offer.files, offer.file_size, limits)?;
    }
    Ok(RoomTransfer {
        receiver_id: offer.receiver_id.clone(),
        filename: offer.filename.clone(),
        file_size: offer.file_size,
        mime_type,
        file_count: offer.files.len() as u64,
        chunk_size,
        total_chunks: offer.file_size.div_ceil(chunk_size.into()),
        offer_sealed: offer.sealed,
        signature: short("signature", &offer.signature)?,
        ..RoomTransfer::default()
    })
}

fn check_list(files: &[RoomFile], total_bytes: u64, limits: &RoomLimits) -> Result<()> {
    if files.len() > ROOM_FILES_MAX || room_folder_count(files) > ROOM_FOLDERS_MAX {
        let what = format!("files: more than {ROOM_FILES_MAX}, or more than {ROOM_FOLDERS_MAX} folders");
        return Err(Error::new(ErrorKind::TooLarge, what).advise("send them in parts, or as an archive"));
    }
    if files.iter().try_fold(0_u64, |sum, file| sum.checked_add(file.size)) != Some(total_bytes) {
        return Err(Error::invalid("file_size: expected the sum of the sizes in `files`"));
    }
    for RoomFile { path, size, .. } in files {
        let folder = path.strip_suffix('/');
        if path.len() > PATH_MAX_BYTES || (folder.is_some() && *size > 0) {
            return Err(Error::invalid("files: a path is too long, or a folder has a size"));
        }
        for name in folder.unwrap_or(path).split('/') {
            Name::new(name).map_err(|error| error.about("files"))?;
        }
        if folder.is_none() {
            check_size(path, *size, limits)?;
            limits.types.check_name(path, None)?;
        }
    }
    Ok(())
}

fn check_size(name: &str, size_bytes: u64, limits: &RoomLimits) -> Result<()> {
    let Some(max) = limits.file_max_bytes.filter(|max| size_bytes > *max) else { return Ok(()) };
    let what = format!("{name}: this server passes on files of at most {}", ByteSize(max));
    Err(Error::new(ErrorKind::TooLarge, what))
}

/// Returns the memory that a list takes.
pub(crate) fn list_bytes(files: &[RoomFile]) -> usize {
    files.iter().map(|file| size_of::<RoomFile>() + file.path.len()).sum()
}

/// Returns a field that is passed on unread.
///
/// # Errors
/// `Invalid` if it is too long.
pub(crate) fn short(field: &str, text: &Option<String>) -> Result<Option<String>> {
    if text.as_ref().is_some_and(|text| text.len() > FIELD_MAX_BYTES || text.contains(char::is_control)) {
        return Err(Error::invalid(format!("{field}: expected at most {FIELD_MAX_BYTES} printable letters")));
    }
    Ok(text.clone())
}

/// Returns the start of a text for people, without letters that control a terminal or turn the direction.
pub(crate) fn cleaned(text: &str, max_letters: usize) -> String {
    let straight =
        text.trim().chars().filter(|c| !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'));
    straight.filter(|letter| !letter.is_control()).take(max_letters).collect()
}

/// Does the same for the reason of an end.
pub(crate) fn reason(text: &str) -> String {
    cleaned(text, REASON_MAX_LETTERS)
}

/// Returns the id of a transfer as the room stores it. Some clients write it as a UUID.
pub(crate) fn plain_id(id: &str) -> String {
    id.replace('-', "").to_ascii_lowercase()
}

/// Returns true if `text` consists of this many hexadecimal digits.
pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
