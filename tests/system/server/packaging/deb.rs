//! Builds the Debian package, installs it in a clean chroot, checks the installed files, and purges
//! it.

use super::TIMEOUT_SECS;
use super::clean_root::CleanRoot;
use crate::support::process::run;
use crate::support::server::binary;
use crate::support::{is_root, missing_requirement, skip};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Builds the package from the binary under test into `folder`. If this machine cannot build it or
/// cannot use [`CleanRoot`], records the reason for skipping and returns `None`.
pub fn package(folder: &Path) -> Option<PathBuf> {
    if !is_root() {
        skip("only root can install packages");
        return None;
    }
    if let Some(reason) =
        missing_requirement(false, &["dpkg-shlibdeps", "man", "python3", "systemctl"])
    {
        skip(&reason);
        return None;
    }
    let target = Path::new(binary())
        .ancestors()
        .nth(2)
        .expect("the binary is in cargo's target directory");
    let mut command =
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/debian/package"));
    // Disable compression, which would take longer than the rest of the test.
    command
        .arg(folder)
        .env("CARGO_TARGET_DIR", target)
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    run(&mut command, TIMEOUT_SECS).ok();
    let mut files = std::fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    Some(
        files
            .find(|file| file.extension().is_some_and(|extension| extension == "deb"))
            .expect("the package was built"),
    )
}

/// Installs the package, exercises each component, and removes it again.
const SMOKE_TEST_SCRIPT: &str = r#"
    set -eux
    # The rest is changed by dpkg itself, and by each new user.
    list() { find /etc/systemd /usr /var/lib -path /var/lib/dpkg -prune -o -print | sort; }
    list >/tmp/before

    dpkg -i /tmp/larder.deb
    larder --version
    id larder
    [ -x /sbin/mount.larder ]
    for command in $(larder --help | sed -n 's/^  \([a-z][a-z]*\)  .*/\1/p'); do
        man --where "larder-$command"
    done
    man larder-mount | grep -e --conflicts
    # `dpkg --verify` prints the files that differ from their checksums.
    [ -z "$(dpkg --verify larder)" ]
    echo >>/usr/share/doc/larder/README.md
    dpkg --verify larder | grep README.md
    grep "Tokio Contributors" /usr/share/doc/larder/copyright
    grep "@noble/hashes" /usr/share/doc/larder/copyright
    bash -c '. /usr/share/bash-completion/completions/larder && complete -p larder'
    # This also checks that the program and the man pages exist.
    systemd-analyze verify /usr/lib/systemd/system/larder.service
    XDG_RUNTIME_DIR=/tmp systemd-analyze --user verify /usr/lib/systemd/user/larder*@.service
    systemctl enable larder

    install -d -o larder /var/lib/larder
    dpkg --purge larder
    [ "$(list | comm -13 /tmp/before -)" = /var/lib/larder ]
"#;

#[test]
fn the_package_works_and_leaves_only_data() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(package) = package(folder.path()) else {
        return;
    };
    let root = CleanRoot::with_packages(&["systemd", "man-db"]);
    std::fs::copy(package, root.path("tmp/larder.deb")).expect("the file is copied");
    run(
        &mut root.command(&["sh", "-c", SMOKE_TEST_SCRIPT]),
        TIMEOUT_SECS,
    )
    .ok();
}

/// Lintian's errors about how the tests build the package: from a debug binary, and without
/// compression. `packaging/check` runs lintian on the released packages without exceptions.
const TEST_BUILD_TAGS: &str = "unstripped-binary-or-object,uses-no-compression-for-control-tarball,\
                               uses-no-compression-for-data-tarball";

#[test]
fn the_package_passes_lintian_and_has_no_dead_links() {
    if let Some(reason) = missing_requirement(false, &["lintian"]) {
        return skip(&reason);
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(package) = package(folder.path()) else {
        return;
    };
    let mut lintian = Command::new("lintian");
    lintian.args(["--fail-on", "error", "--suppress-tags", TEST_BUILD_TAGS]);
    run(lintian.arg(&package), TIMEOUT_SECS).ok();

    let root = folder.path().join("root");
    let mut extract = Command::new("dpkg-deb");
    run(
        extract.arg("--extract").args([&package, &root]),
        TIMEOUT_SECS,
    )
    .ok();
    let docs = root.join("usr/share/doc/larder");
    let mut link_count = 0;
    for folder in [docs.clone(), docs.join("docs"), docs.join("docs/guide")] {
        for entry in std::fs::read_dir(&folder).expect("the folder is listed") {
            let page = entry.expect("the entry is readable").path();
            if page.extension().is_none_or(|extension| extension != "md") {
                continue;
            }
            let text = std::fs::read_to_string(&page).expect("the page is read");
            for link in text.split("](").skip(1) {
                let target = link.split([')', '#']).next().unwrap_or_default();
                let exists = target.contains("://") || folder.join(target).exists();
                assert!(exists, "{} links to {target}", page.display());
                link_count += 1;
            }
        }
    }
    assert!(link_count > 100, "{link_count} links");
}
