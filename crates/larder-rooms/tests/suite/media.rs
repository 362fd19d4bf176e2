//! Tests the filter that restricts which media types may be sent.

use crate::support::{Server, error_kind, file_offer};
use larder_core::ErrorKind::Unsupported;
use larder_core::Result;
use larder_rest_proto::RoomOffer;
use larder_rooms::{MediaTypes, RoomLimits};
use larder_testkit::fuzz_text;

/// Offers and sends a small file through a server whose filter is `types`.
fn send(types: MediaTypes, name: &str, declared: Option<&str>, file: &[u8]) -> Result<()> {
    let (_server, anna, ben) = Server::with_two_participants(RoomLimits {
        types,
        ..RoomLimits::default()
    });
    let offer = anna.participant.offer(RoomOffer {
        filename: name.to_owned(),
        mime_type: declared.map(str::to_owned),
        ..file_offer(file.len())
    })?;

    let id = ben.accept(&offer.transfer_id);
    let _reader = ben.read_from(&id, 0);
    anna.put_part(&id, 0, file, true)
}

#[test]
fn filters_by_name_and_magic_bytes() {
    const WORD: &str = "application/vnd.openxmlformats-officedocument.wordprocessingml.document";
    let rows: [(&str, &str, &[u8], bool); 11] = [
        ("", "a.exe", b"MZ", true),
        ("image/*", "a.PNG", b"\x89PNG\r\n\x1a\n", true),
        ("image/*", "a.txt", b"text", false),
        ("image/*", "a.png", b"\x7fELF", false),
        ("image/*", "a.png", b"text", false),
        ("image/*,!image/gif", "a.png", b"GIF89a", false),
        ("!application/x-msdownload", "a.exe", b"", false),
        ("!application/x-msdownload", "a.txt", b"MZ\x90", false),
        ("!application/x-msdownload", "a.png", b"text", true),
        (WORD, "a.docx", b"PK\x03\x04", true),
        ("text/*", "a.txt", b"PK\x03\x04", false),
    ];
    for (list, name, start, is_allowed) in rows {
        let types: MediaTypes = list.parse().expect("the list is valid");
        let outcome = send(types, name, None, start).map_err(|error| error.kind());
        let expected = if is_allowed { Ok(()) } else { Err(Unsupported) };
        assert_eq!(outcome, expected, "{list}: {name}");
    }

    let types: MediaTypes = "!text/html".parse().expect("the list is valid");
    let outcome = send(types, "a.txt", Some("Text/HTML; charset=utf-8"), b"text");
    assert_eq!(error_kind(outcome), Unsupported);
}

#[test]
fn fuzzed_filters_never_panic_and_round_trip() {
    assert!(
        ["image", "*/*", "!", "a/b c"]
            .iter()
            .all(|list| list.parse::<MediaTypes>().is_err())
    );
    fuzz_text(&["image/*, application/pdf,!image/gif"], |text| {
        let Ok(types) = text.parse::<MediaTypes>() else {
            return;
        };
        assert_eq!(
            types.to_string().parse::<MediaTypes>().ok(),
            Some(types.clone())
        );

        // A name with a slash would be rejected before it reaches the filter.
        let name = text.replace('/', ".");
        let _ = send(types.clone(), &name, None, text.as_bytes());
        let _ = send(types, "a.png", Some(text), b"text");
    });
}
