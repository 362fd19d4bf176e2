//! Compresses listings with gzip or Zstandard, at their fastest levels, for clients that accept it.
//! File contents are never compressed, because clients request byte ranges of them.

use flate2::Compression;
use flate2::write::GzEncoder;
use larder_core::{Error, Result};
use std::io::Write;

/// Bodies up to this length, in bytes, are not compressed: they fit into one packet anyway.
pub const MAX_UNCOMPRESSED_BYTES: usize = 1400;
/// The fastest regular level of Zstandard.
const ZSTD_LEVEL: i32 = 1;
/// The Zstandard window size as a power of two (128 KiB). The default would use 1 MB of memory.
const ZSTD_WINDOW_LOG: u32 = 17;

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coding {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl Coding {
    /// Picks the coding that the client prefers, given the values of its Accept-Encoding headers.
    /// Returns `None` if the client prefers no compression or lists no supported coding. See
    /// RFC 9110 § 12.5.3.
    pub fn negotiate<'a>(values: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let values = values.filter_map(|value| std::str::from_utf8(value).ok());
        let mut plain = 0.0;
        let mut gzip = 0.0;
        let mut zstd = 0.0;
        for (name, weight) in values.flat_map(|value| value.split(',')).map(parse_weight) {
            match name.to_ascii_lowercase().as_str() {
                "identity" => plain = weight,
                "gzip" | "x-gzip" => gzip = weight,
                "zstd" => zstd = weight,
                // Ignore other codings. `*` is ignored too, because it would include codings that
                // the client may not know.
                _ => {}
            }
        }
        let (coding, weight) = if zstd >= gzip {
            (Self::Zstd, zstd)
        } else {
            (Self::Gzip, gzip)
        };
        let is_preferred = weight > 0.0 && weight >= plain;
        is_preferred.then_some(coding)
    }

    /// Returns the value of Content-Encoding.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Compresses a whole body.
    ///
    /// # Errors
    /// Same as [`Encoder::new`].
    pub fn compress(self, body: &[u8]) -> Result<Vec<u8>> {
        let mut encoder = Encoder::new(self)?;
        encoder.write(body)?;
        encoder.finish()?;
        Ok(encoder.take())
    }
}

/// Splits `gzip;q=0.5` into the name and the weight, which is 1 by default and 0 if it is not a
/// number.
fn parse_weight(offer: &str) -> (&str, f32) {
    let (name, parameter) = offer.split_once(';').unwrap_or((offer, "q=1"));
    let weight = parameter
        .trim()
        .strip_prefix(['q', 'Q'])
        .and_then(|rest| rest.trim_start().strip_prefix('='));
    (
        name.trim(),
        weight
            .and_then(|weight| weight.trim().parse().ok())
            .unwrap_or(0.0),
    )
}

/// Compresses one stream.
pub struct Encoder(Stream);

enum Stream {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// Creates an encoder for a new stream.
    ///
    /// # Errors
    /// `Unavailable` if there is not enough memory.
    pub fn new(coding: Coding) -> Result<Self> {
        Ok(Self(match coding {
            Coding::Gzip => Stream::Gzip(GzEncoder::new(Vec::new(), Compression::fast())),
            Coding::Zstd => {
                let mut encoder =
                    zstd::Encoder::new(Vec::new(), ZSTD_LEVEL).map_err(compression_error)?;
                encoder
                    .window_log(ZSTD_WINDOW_LOG)
                    .map_err(compression_error)?;
                Stream::Zstd(encoder)
            }
        }))
    }

    /// Adds bytes to the stream.
    ///
    /// # Errors
    /// Same as [`Encoder::new`].
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = match &mut self.0 {
            Stream::Gzip(encoder) => encoder.write_all(bytes),
            Stream::Zstd(encoder) => encoder.write_all(bytes),
        };
        written.map_err(compression_error)
    }

    /// Finishes the stream.
    ///
    /// # Errors
    /// Same as [`Encoder::new`].
    pub fn finish(&mut self) -> Result<()> {
        let finished = match &mut self.0 {
            Stream::Gzip(encoder) => encoder.try_finish(),
            Stream::Zstd(encoder) => encoder.do_finish(),
        };
        finished.map_err(compression_error)
    }

    /// Removes and returns the compressed output produced so far.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(match &mut self.0 {
            Stream::Gzip(encoder) => encoder.get_mut(),
            Stream::Zstd(encoder) => encoder.get_mut(),
        })
    }
}

fn compression_error(error: std::io::Error) -> Error {
    Error::io("compressing a response", error)
}

/// Checks that only a coding that the client listed is chosen.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let Some(coding) = Coding::negotiate([value].into_iter()) else {
        return;
    };
    let list = value.to_ascii_lowercase();
    assert!(
        list.windows(4).any(|name| name == coding.name().as_bytes()),
        "{coding:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};
    use std::io::Read;

    fn accepted(value: &str) -> Option<Coding> {
        Coding::negotiate([value.as_bytes()].into_iter())
    }

    #[test]
    fn picks_the_coding_with_the_highest_weight() {
        assert_eq!(Coding::negotiate(std::iter::empty()), None);
        for plain in [
            "",
            "identity",
            "deflate, br",
            "*",
            "gzip;q=0",
            "gzip; q=0.0, zstd;q=x",
            "gzip;q=0.5, identity",
        ] {
            assert_eq!(accepted(plain), None, "{plain}");
        }
        for gzip in [
            "gzip",
            "GZIP",
            "x-gzip",
            "deflate, gzip;q=1.0, *;q=0.5",
            "zstd;q=0.5, gzip ; q = 0.8",
        ] {
            assert_eq!(accepted(gzip), Some(Coding::Gzip), "{gzip}");
        }
        for zstd in [
            "zstd",
            "gzip, deflate, br, zstd",
            "gzip;q=0.5,zstd;Q=0.6,identity;q=0.1",
        ] {
            assert_eq!(accepted(zstd), Some(Coding::Zstd), "{zstd}");
        }
    }

    #[test]
    fn negotiation_never_panics_or_picks_an_unlisted_coding() {
        fuzz(&seeds("http_headers/coding"), fuzz_check);
    }

    #[test]
    fn compressed_bodies_round_trip() {
        let body = b"{\"name\":\"beach.jpg\"}".repeat(1000);
        let compressed = Coding::Zstd.compress(&body).expect("there is memory");
        assert!(compressed.len() < body.len() / 10);
        assert_eq!(
            zstd::decode_all(&compressed[..]).expect("it is complete"),
            body
        );
        let compressed = Coding::Gzip.compress(&body).expect("there is memory");
        let mut plain = Vec::new();
        flate2::read::GzDecoder::new(&compressed[..])
            .read_to_end(&mut plain)
            .expect("it is complete");
        assert_eq!(plain, body);
    }
}
