//! Tests what happens to links and stars when real programs save and rename files.

use crate::server::shares::{curl, share};
use crate::support::process::run;
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::{World, push};
use crate::support::{missing_requirement, skip};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs shell scripts in a folder of a mount.
struct Desktop<'a> {
    world: &'a World,
    mount: &'a Path,
    folder: &'a str,
    /// Waits until the server has all changes.
    push: &'a dyn Fn(),
}

/// Runs `test` on the server's mount, and then on a device's mount.
fn on_both_mounts(programs: &[&str], test: impl Fn(&Desktop<'_>)) {
    if let Some(reason) = missing_requirement(true, programs) {
        return skip(&reason);
    }
    let new_env = || TestEnv::new().with_mount(600);
    let world = World::start_in(new_env());
    test(&Desktop {
        world: &world,
        mount: &world.server_env.project_root(),
        folder: "server",
        push: &|| {},
    });
    let device = new_env();
    device.log_in(world.server().address());
    let process = device
        .mount_home(world.server().address())
        .expect("the device mounts");
    test(&Desktop {
        world: &world,
        mount: &device.project_root(),
        folder: "device",
        push: &|| push(&device),
    });
    process.stop();
    device.assert_no_panic();
    world.shut_down(Vec::new());
}

impl Desktop<'_> {
    fn run(&self, script: &str) {
        let folder = self.mount.join(self.folder);
        let home = self.world.server_env.path("home");
        for folder in [&folder, &home] {
            fs::create_dir_all(folder).expect("the folder is created");
        }
        let script = format!("dav() {{ curl -fsS -u 'admin:{PASSWORD}' \"$@\"; }}; {script}");
        let url = format!(
            "http://{}/dav/home/{}",
            self.world.server().address(),
            self.folder
        );
        run(
            Command::new("sh")
                .args(["-ec", &script])
                .current_dir(folder)
                .env("HOME", home)
                .env("URL", url),
            200,
        )
        .ok();
        (self.push)();
    }

    fn api(&self, method: &str, path: &str) -> String {
        self.world
            .server()
            .client()
            .ok(method, &format!("/api/{path}"), &[], b"")
            .text()
    }

    /// Creates, stars and shares a file. Returns the path of the link.
    fn share(&self, name: &str) -> String {
        self.run(&format!("echo old >{name}"));
        let meta = self.api(
            "GET",
            &format!("projects/home/files/{}/{name}?meta", self.folder),
        );
        let meta: serde_json::Value = serde_json::from_str(&meta).expect("the response is JSON");
        self.api(
            "PUT",
            &format!(
                "projects/home/stars/{}",
                meta["id"].as_str().expect("there is an id")
            ),
        );
        share(
            &self.world.server_env,
            &[&format!("home/{}/{name}", self.folder)],
        )
        .1
    }

    /// Returns what a guest downloads, followed by the status.
    fn download(&self, link: &str, name: &str) -> String {
        curl(self.world.server(), &format!("{link}/{name}"), &[]).stdout
    }

    /// Checks that the link and the star of the file `$F` lead to the text that `script` saves.
    fn check_save(&self, name: &str, script: &str) {
        let link = self.share(name);
        self.run(&format!("F={name}; {script}"));
        assert!(
            self.download(&link, name).ends_with("new\n200"),
            "{}: {script}",
            self.folder
        );
        assert!(
            self.api("GET", "stars")
                .contains(&format!("{}/{name}\"", self.folder)),
            "{script}"
        );
    }
}

#[test]
fn editors_keep_links_and_stars() {
    let scripts = [
        "sed -i s/old/mid/ $F; sed -i s/mid/new/ $F",
        "sed -i.bak s/old/new/ $F",
        "vim -Nesu NONE -c 'set backupskip= backupcopy=no' -c w -c s/old/new/ -c wq $F",
        "vim -Nesu NONE -c 'set backupskip= backupcopy=no backup' -c s/old/new/ -c wq $F",
        "echo new | gio save $F",
        "echo new | gio save --backup $F",
        "echo new >source; install source $F",
        "echo new | dav -T - $URL/tmp; dav -X MOVE -H \"Destination: $URL/$F\" $URL/tmp",
        "dav -X MOVE -H \"Destination: $URL/$F.sb-1\" $URL/$F; echo new | dav -T - $URL/$F",
        "echo new | dav -T - $URL/tmp; dav -X COPY -H \"Destination: $URL/$F\" $URL/tmp",
    ];
    on_both_mounts(&["vim", "gio", "curl"], |desktop| {
        for (number, script) in scripts.iter().enumerate() {
            desktop.check_save(&format!("{number}.txt"), script);
        }
        // No save is listed as a deletion, and emptying the trash keeps the earlier versions.
        let deleted = desktop.api("GET", "projects/home/trash?recursive=true");
        assert!(deleted.contains(r#""items":[]"#), "{deleted}");
        desktop
            .world
            .server_env
            .run(&["deleted", "--purge"], 60)
            .ok();
        for number in 0..scripts.len() {
            let path = format!("projects/home/files/{}/{number}.txt", desktop.folder);
            assert_eq!(
                desktop.api("GET", &format!("{path}?version=1")),
                "old\n",
                "{path}"
            );
        }

        let link = desktop.share("report.txt");
        desktop.run("mv report.txt 2025.txt; echo secret >report.txt");
        assert_eq!(desktop.download(&link, "2025.txt"), "old\n200");
    });
}

#[test]
fn a_restored_version_has_its_link_and_its_star() {
    on_both_mounts(&["curl"], |desktop| {
        let link = desktop.share("a.txt");
        desktop.run("sed -i s/old/new/ a.txt");
        desktop.run("rm a.txt");

        let path = format!("{}/a.txt", desktop.folder);
        let restore = ["restore", &format!("home/{path}"), "--version", "1"];
        desktop.world.server_env.run(&restore, 60).ok();
        assert_eq!(desktop.download(&link, "a.txt"), "old\n200");
        assert!(desktop.api("GET", "stars").contains(&path));

        // The same goes for a version that is older than the link.
        desktop.run("echo first >b.txt");
        desktop.run("sed -i s/first/second/ b.txt");
        let link = desktop.share("b.txt");
        desktop.run("rm b.txt");

        let path = format!("home/{}/b.txt", desktop.folder);
        let restore = ["restore", &path, "--version", "1"];
        desktop.world.server_env.run(&restore, 60).ok();
        assert_eq!(desktop.download(&link, "b.txt"), "first\n200");
    });
}

#[test]
#[ignore = "LibreOffice is large; tests/run soak runs it"]
fn libreoffice_keeps_links_and_stars() {
    on_both_mounts(&["soffice", "curl"], |desktop| {
        desktop.check_save(
            "letter.txt",
            "echo new >~/$F; soffice --headless --convert-to txt:Text ~/$F",
        );
    });
}
