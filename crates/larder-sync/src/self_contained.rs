//! Recognizes the files that no database or repository depends on. See
//! [`larder_policy::overtaking`].

use larder_core::Name;
use larder_drive::is_media_name;

/// The endings of recordings, documents, archives and disc images.
const ENDINGS: &str = ".aac .aiff .flac .m4a .mp3 .ogg .opus .wav .docx .odp .odt .pdf .pptx .psd \
                       .7z .bz2 .gz .rar .tar .tgz .xz .zip .zst .dmg .iso";

/// Returns true if other changes may reach the other side before a file with this name.
pub(crate) fn is_self_contained(name: &Name) -> bool {
    let lowercase = name.as_bytes().to_ascii_lowercase();
    is_media_name(name)
        || ENDINGS
            .split(' ')
            .any(|ending| lowercase.ends_with(ending.as_bytes()))
}
