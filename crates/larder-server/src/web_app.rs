//! The embedded files of the web app, as built from `web/` by `npm run build`. Building Larder
//! itself does not require Node. The app's content security policies are in `larder_http::pages`.
//!
//! See `docs/decisions/0480-minimal-web-app.md`.

use flate2::read::GzDecoder;
use std::io::Read;

/// The first path segments of the app's routes, which are defined in `web/src/app.tsx`.
pub(crate) const PAGES: [&str; 14] = [
    "deleted", "devices", "f", "links", "p", "phone", "photos", "projects", "recent", "rooms",
    "search", "server", "settings", "starred",
];

/// The built files by their paths, compressed with gzip.
static FILES: &[(&str, &[u8])] = &include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// A file of the app.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asset {
    /// The content, compressed with gzip.
    pub gzip: &'static [u8],
    /// The media type.
    pub media_type: &'static str,
    /// True if the file's name changes with its content, so that browsers can cache it
    /// indefinitely.
    pub is_immutable: bool,
}

impl Asset {
    /// Returns the content, for a client that does not accept gzip.
    pub(crate) fn decompress(&self) -> Vec<u8> {
        decompressed(self.gzip)
    }
}

/// Returns the file of the app with this path, such as `assets/index-1a2b.js`.
pub(crate) fn asset(path: &str) -> Option<Asset> {
    let (_, gzip) = FILES.iter().find(|(name, _)| *name == path)?;
    let media_type = match path.rsplit('.').next()? {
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
    Some(Asset {
        gzip,
        media_type,
        is_immutable: path.starts_with("assets/"),
    })
}

/// Returns the app's HTML page. `base` is the server's base path, without a trailing slash.
pub(crate) fn page(base: &str) -> String {
    let (_, page) = FILES
        .iter()
        .find(|(path, _)| *path == "index.html")
        .expect("the build includes index.html");
    // Make the build's relative URLs absolute, because the page is served under many paths.
    String::from_utf8_lossy(&decompressed(page)).replace("\"./", &format!("\"{base}/"))
}

fn decompressed(gzip: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    GzDecoder::new(gzip)
        .read_to_end(&mut plain)
        .expect("the build produces valid gzip");
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_references_only_existing_files() {
        let page = page("/files");
        let names: Vec<&str> = page
            .split("\"/files/")
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
            .collect();
        assert!(names.len() > 2, "{names:?}");
        assert!(names.iter().all(|name| asset(name).is_some()), "{names:?}");
        assert!(!page.contains("\"./") && asset("index.html").is_none());
        assert!(asset("icon.svg").is_some_and(|icon| icon.decompress().starts_with(b"<svg")));
    }
}
