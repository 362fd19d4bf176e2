//! Tests that photos are listed by the date taken, and are recent when they arrive.

use super::{caller, ok};
use crate::support::{World, name};
use larder_core::{NodeId, Timestamp};
use larder_store::Op;
use larder_store::catalog::{Attrs, PAGE_SIZE, Replace, Unlink};
use larder_testkit::photos::jpeg;
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;

fn photo(year: usize) -> Vec<u8> {
    jpeg(&format!("{year}:07:11 12:00:00"), "+02:00")
}

fn paths(page: &Value) -> Vec<String> {
    let items = page["items"].as_array().expect("there is a list").iter();
    items
        .map(|item| item["path"].as_str().expect("there is a path").to_owned())
        .collect()
}

#[test]
fn entries_have_the_date_taken_the_size_and_the_camera() {
    let world = World::new();
    let ed = caller(&world, "ed");
    for (zone, taken_at) in [
        ("+02:00", "2019-07-11T10:00:00Z"),
        ("      ", "2019-07-11T12:00:00"),
    ] {
        world.put(ROOT, "a.JPG", &jpeg("2019:07:11 12:00:00", zone));
        let entry = ok(
            &world,
            &ed,
            "GET /api/projects/home/files/a.JPG?meta=true",
            Value::Null,
        );
        assert_eq!(
            entry["media"],
            json!({ "taken_at": taken_at, "width": 30, "height": 40, "camera": "LG G6" })
        );
    }
}

#[test]
fn folders_of_any_size_sort_by_the_date_taken() {
    for other_files in [1, PAGE_SIZE] {
        let world = World::new();
        let ed = caller(&world, "ed");
        for (file, year) in [("a.jpg", 1962), ("b.jpg", 1963), ("c.jpg", 1961)] {
            world.put(ROOT, file, &photo(year));
            world.clock.advance(1);
        }
        for number in 0..other_files {
            world.put(ROOT, &format!("{number}.txt"), b"");
        }
        let oldest = |sort: &str| {
            paths(&ok(
                &world,
                &ed,
                &format!("GET /api/projects/home/entries?limit=3&sort={sort}"),
                Value::Null,
            ))
        };
        assert_eq!(oldest("taken_at"), ["c.jpg", "a.jpg", "b.jpg"]);
        assert_eq!(oldest("modified_at"), ["a.jpg", "b.jpg", "c.jpg"]);
        let now = larder_rest_proto::time::rfc3339(world.clock.now());
        world.clock.advance(1);
        world.put(ROOT, "b.jpg", &photo(1960));
        assert_eq!(oldest("taken_at"), ["b.jpg", "c.jpg", "a.jpg"]);
        assert_eq!(
            oldest(&format!("taken_at&at={now}")),
            ["c.jpg", "a.jpg", "b.jpg"]
        );
    }
}

#[test]
fn the_timeline_has_each_visible_photo_of_all_projects_once() {
    let world = World::new();
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let timeline = |requester| {
        let mut all = Vec::new();
        let mut cursor = String::new();
        loop {
            let page = ok(
                &world,
                requester,
                &format!("GET /api/photos?limit=1{cursor}"),
                Value::Null,
            );
            all.extend(paths(&page));
            let Some(next) = page["next_cursor"].as_str() else {
                return all;
            };
            cursor = format!("&cursor={next}");
        }
    };
    let trip = world.folder(ROOT, "Trip").id;
    for (folder, file, year) in [
        (trip, "a.jpg", 1962),
        (ROOT, "b.jpg", 1961),
        (ROOT, "._b.jpg", 1961),
        (ROOT, "b.txt", 1961),
    ] {
        world.put(folder, file, &photo(year));
    }
    // These two files have the same date and the same node id.
    for project in ["club", "work"] {
        ok(
            &world,
            &ed,
            "POST /api/projects",
            json!({ "name": project }),
        );
        let file = json!({ "deltas": [{ "op": "add", "path": "c.mp4", "content": "AAAA" }] });
        ok(
            &world,
            &ed,
            &format!("POST /api/projects/{project}/files/update"),
            file,
        );
    }
    assert_eq!(timeline(&ed), ["c.mp4", "c.mp4", "Trip/a.jpg", "b.jpg"]);
    world.put(ROOT, "b.jpg", &photo(1963));
    assert_eq!(timeline(&vic), ["b.jpg", "Trip/a.jpg"]);
    world.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("Trip"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(timeline(&vic), ["b.jpg"]);
}

#[test]
fn the_counts_by_month_lead_to_the_offset_of_each_month() {
    let world = World::new();
    let ed = caller(&world, "ed");
    world.folder(ROOT, "Trip");
    for (file, year) in [("a.jpg", 1963), ("b.HIF", 1961), ("c.jpg", 1963)] {
        world.put(ROOT, file, &photo(year));
    }

    for request in [
        "GET /api/photos?offset=2",
        "GET /api/projects/home/entries?sort=taken_at&order=desc&offset=3",
    ] {
        let page = ok(&world, &ed, request, Value::Null);
        assert_eq!(
            page["months"],
            json!([{ "month": "1963-07", "count": 2 }, { "month": "1961-07", "count": 1 }])
        );
        assert_eq!(paths(&page), ["b.HIF"]);
        assert_eq!(page["items"][0]["mime_type"], "image/heif");
    }
}

#[test]
fn the_timeline_counts_no_photos_below_hidden_or_deleted_folders() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let trip = world.folder(ROOT, "Trip").id;
    world.put(world.folder(trip, "Best").id, "a.jpg", &photo(1961));
    let total = || ok(&world, &ed, "GET /api/photos", Value::Null)["total"].clone();
    assert_eq!(total(), 1);

    for (from, to, count) in [("Trip", ".Trip", 0), (".Trip", "Trip", 1)] {
        world.commit(vec![Op::Rename {
            from: (ROOT, name(from)),
            to: (ROOT, name(to)),
            replace: Replace::Tree,
        }]);
        assert_eq!(total(), count, "{to}");
    }

    world.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("Trip"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(total(), 0);

    let trash = ok(&world, &ed, "GET /api/projects/home/trash", Value::Null);
    ok(
        &world,
        &ed,
        "POST /api/projects/home/trash/restore",
        json!({ "ids": [trash["items"][0]["id"]] }),
    );
    assert_eq!(total(), 1);
}

#[test]
fn the_timeline_leaves_out_icons_thumbnails_and_nomedia_folders() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let total = || ok(&world, &ed, "GET /api/photos", Value::Null)["total"].clone();
    let gif = |side: u16| {
        [
            &b"GIF89a"[..],
            &side.to_le_bytes(),
            &side.to_le_bytes(),
            &[0; 32],
        ]
        .concat()
    };
    world.put(ROOT, "icon.gif", &gif(256));
    world.put(ROOT, "drawing.gif", &gif(257));
    world.put(world.folder(ROOT, "@eaDir").id, "thumb.jpg", &photo(1961));
    let music = world.folder(ROOT, "Music").id;
    world.put(world.folder(music, "Album").id, "cover.jpg", &photo(1962));
    assert_eq!(total(), 2);

    for (folder, count) in [(music, 1), (ROOT, 0)] {
        world.put(folder, ".nomedia", b"");
        assert_eq!(total(), count);
        world.commit(vec![Op::Unlink {
            parent: folder,
            name: name(".nomedia"),
            mode: Unlink::Tree,
        }]);
        assert_eq!(total(), 2);
    }
}

#[test]
fn an_old_photo_is_recent_when_it_arrives() {
    let world = World::new();
    let ed = caller(&world, "ed");
    world.put(ROOT, "notes.txt", b"1");
    world.clock.advance(1_000_000_000);
    let node = world.put(ROOT, "old.jpg", &photo(1961)).id;
    world.commit(vec![Op::SetAttrs {
        node,
        attrs: Attrs {
            mtime: Some(Timestamp(0)),
            ..Attrs::default()
        },
    }]);
    assert_eq!(
        paths(&ok(&world, &ed, "GET /api/recent", Value::Null)),
        ["old.jpg", "notes.txt"]
    );
    assert_eq!(
        paths(&ok(&world, &ed, "GET /api/recent?limit=1", Value::Null)),
        ["old.jpg"]
    );
}
