//! Tests that zeros are the same content, whether they are stored or are a hole.

use super::{Device, devices};
use std::fs::File;
use std::os::unix::fs::FileExt;

const SIZE_BYTES: usize = 5 << 20;

/// Writes a file that has only zeros after `start`.
fn write_image(device: &Device, start: &str, is_sparse: bool) {
    let file = File::create(device.path("image")).expect("the file is created");
    if is_sparse {
        file.set_len(SIZE_BYTES as u64).expect("the file grows");
    } else {
        file.write_all_at(&vec![0; SIZE_BYTES], 0)
            .expect("the zeros are written");
    }
    file.write_all_at(start.as_bytes(), 0)
        .expect("the start is written");
}

/// Returns two synced devices. The first has uploaded the image, and then stored it the other way
/// without changing its content.
fn with_rewritten_image(was_sparse: bool) -> [Device; 2] {
    let (_, [one, other]) = devices([]);
    write_image(&one, "old", was_sparse);
    one.sync();
    other.sync();
    write_image(&one, "old", !was_sparse);
    [one, other]
}

#[test]
fn rewriting_zeros_sends_no_content() {
    for was_sparse in [false, true] {
        let [one, other] = with_rewritten_image(was_sparse);
        assert_eq!(one.sync().sent_bytes, 0);
        assert_eq!(other.sync().received_bytes, 0);
        assert_eq!(one.snapshot(), other.snapshot());
    }
}

#[test]
fn rewriting_zeros_does_not_conflict_with_an_edit() {
    for was_sparse in [false, true] {
        let [one, other] = with_rewritten_image(was_sparse);
        other.write("image", "new");
        other.sync();
        one.sync();
        assert_eq!(one.snapshot().len(), 1, "sparse: {was_sparse}");
        assert!(one.read("image") == "new", "sparse: {was_sparse}");
    }
}

#[test]
fn edit_inside_a_hole_is_kept_in_a_conflict() {
    let [one, other] = with_rewritten_image(false);
    let file = File::options().write(true).open(one.path("image"));
    let file = file.expect("the file opens");
    file.write_all_at(b"edit", 3 << 20)
        .expect("the file is edited");
    drop(file);

    other.write("image", "new");
    other.sync();
    one.sync();
    assert_eq!(one.snapshot().len(), 2);
}
