//! Tests which photos the timeline lists.

use crate::selective_sync::{fixture, name};

#[test]
#[should_panic(expected = "the photo is still listed")]
fn known_fault_a_hidden_hard_link_does_not_hide_a_photo() {
    let counts = [("/", ".a.jpg"), (".snapshot", "a.jpg")].map(|(folder, link)| {
        let f = fixture("", &[".snapshot/", "a.jpg"]);
        let count = || f.unfiltered.timeline().files().expect("it is listed").len();
        assert_eq!(count(), 1);

        let mount = f.unfiltered.mount();
        let linked = mount.link(&f.actor, f.id("a.jpg"), f.id(folder), name(link));
        linked.expect("the link is created");
        count()
    });
    assert_eq!(counts, [1, 1], "the photo is still listed");
}
