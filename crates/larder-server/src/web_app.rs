//! The web app as a server sends it: the files that `npm run build` made from `ui/`. The app itself is in
//! `ui/`; building Larder needs no Node. `larder-pages` has its content policies.
//!
//! See `docs/decisions/0480-the-web-app-has-few-parts.md`.

use flate2::read::GzDecoder;
use std::io::Read;

/// The first steps of the addresses at which the app shows a page. `ui/src/app.tsx` has the pages.
pub const PAGES: [&str; 11] = [
    "deleted", "devices", "links", "p", "phone", "recent", "rooms", "search", "server", "settings", "starred",
];

/// The built files by their paths, compressed with gzip.
static FILES: &[(&str, &[u8])] = &include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// A file of the app.
#[derive(Clone, Copy, Debug)]
pub struct Asset {
    /// The content, compressed with gzip.
    pub gzip: &'static [u8],
    /// The media type.
    pub media: &'static str,
    /// True if its name changes with its content, so that browsers can keep it.
    pub is_immutable: bool,
}

impl Asset {
    /// Returns the content, for a client that does not accept gzip.
    pub fn plain(&self) -> Vec<u8> {
        decompressed(self.gzip)
    }
}

/// Returns the file of the app with this path, such as `assets/index-1a2b.js`.
pub fn asset(path: &str) -> Option<Asset> {
    let (_, gzip) = FILES.iter().find(|(own, _)| *own == path)?;
    let media = match path.rsplit('.').next()? {
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "pfb" => "application/x-font-type1",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "wasm" => "application/wasm",
        "webmanifest" => "application/manifest+json",
        "woff2" => "font/woff2",
        _ => return None,
    };
    Some(Asset { gzip, media, is_immutable: path.starts_with("assets/") })
}

/// Returns the page of the app. `base` is the path below which the server runs, without a slash at its end.
pub fn page(base: &str) -> String {
    let (_, page) = FILES.iter().find(|(path, _)| *path == "index.html").expect("the build makes it");
    String::from_utf8_lossy(&decompressed(page)).replace("\"./", &format!("\"{base}/"))
}

fn decompressed(gzip: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    GzDecoder::new(gzip).read_to_end(&mut plain).expect("the build has compressed it");
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_names_files_that_exist() {
        let page = page("/files");
        let names: Vec<&str> =
            page.split("\"/files/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(names.len() > 2, "{names:?}");
        assert!(names.iter().all(|name| asset(name).is_some()), "{names:?}");
        assert!(!page.contains("\"./") && asset("index.html").is_none());
        assert!(asset("icon.svg").is_some_and(|icon| icon.plain().starts_with(b"<svg")));
    }
}
