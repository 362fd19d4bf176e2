//! Makes a small picture of a large one. Runs only in the process that may do nothing else.

use crate::Edge;
use image::codecs::jpeg::JpegEncoder;
use image::metadata::Orientation;
use image::{
    DynamicImage, GenericImageView, GrayImage, ImageDecoder, ImageEncoder, ImageFormat, ImageReader, RgbImage,
};
use jpeg_decoder::PixelFormat;
use std::error::Error;
use std::io::Cursor;

/// The quality of a thumbnail, from 1 to 100. At 80, a face of 20 pixels is still one.
const QUALITY: u8 = 80;
/// The longest colour profile that a thumbnail keeps, in bytes. Those of phones have some 600.
const PROFILE_MAX_BYTES: usize = 4096;

/// A decoded picture.
struct Decoded {
    pixels: DynamicImage,
    orientation: Orientation,
    /// What the colours mean, if they are not those of sRGB.
    profile: Option<Vec<u8>>,
}

/// Returns true if a content that begins with these bytes may be a picture that can be decoded.
pub(crate) fn is_known(start: &[u8]) -> bool {
    let known = [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::WebP, ImageFormat::Gif];
    image::guess_format(start).is_ok_and(|format| known.contains(&format))
}

/// Returns a picture whose longer side has at most the length of `edge`, upright, as JPEG or PNG.
pub(crate) fn small(content: &[u8], edge: Edge) -> Result<Vec<u8>, Box<dyn Error>> {
    let is_jpeg = image::guess_format(content)? == ImageFormat::Jpeg;
    let Decoded { pixels, orientation, profile } =
        if is_jpeg { photo(content, edge)? } else { other(content)? };
    let pixels_max = edge.pixels();
    let mut small = if pixels.width().max(pixels.height()) > pixels_max {
        pixels.thumbnail(pixels_max, pixels_max)
    } else {
        pixels
    };
    small.apply_orientation(orientation);
    let mut encoded = Vec::new();
    if small.color().has_alpha() && small.pixels().any(|(_, _, colour)| colour.0[3] < u8::MAX) {
        small.into_rgba8().write_to(&mut Cursor::new(&mut encoded), ImageFormat::Png)?;
        return Ok(encoded);
    }
    let mut encoder = JpegEncoder::new_with_quality(&mut encoded, QUALITY);
    if let Some(profile) = profile.filter(|profile| profile.len() <= PROFILE_MAX_BYTES) {
        // A picture without it only looks paler.
        let _ = encoder.set_icc_profile(profile);
    }
    encoder.encode_image(&small.into_rgb8())?;
    Ok(encoded)
}

/// Decodes a JPEG at the smallest of four sizes that suffices, which takes a fraction of the time and memory.
fn photo(content: &[u8], edge: Edge) -> Result<Decoded, Box<dyn Error>> {
    let mut decoder = jpeg_decoder::Decoder::new(content);
    let pixels = edge.pixels() as u16;
    let (width, height): (u32, u32) =
        decoder.scale(pixels, pixels).map(|(width, height)| (width.into(), height.into()))?;
    let bytes = decoder.decode()?;
    let format = decoder.info().ok_or("no header")?.pixel_format;
    let colours = match format {
        PixelFormat::RGB24 => RgbImage::from_raw(width, height, bytes).map(DynamicImage::from),
        PixelFormat::L8 => GrayImage::from_raw(width, height, bytes).map(DynamicImage::from),
        PixelFormat::L16 => {
            let high = bytes.chunks_exact(2).map(|pair| u16::from_ne_bytes([pair[0], pair[1]]) >> 8);
            GrayImage::from_raw(width, height, high.map(|byte| byte as u8).collect()).map(DynamicImage::from)
        }
        PixelFormat::CMYK32 => RgbImage::from_raw(width, height, printed(&bytes)).map(DynamicImage::from),
    };
    Ok(Decoded {
        pixels: colours.ok_or("too few pixels")?,
        orientation: decoder
            .exif_data()
            .and_then(Orientation::from_exif_chunk)
            .unwrap_or(Orientation::NoTransforms),
        profile: decoder.icc_profile().filter(|_| format == PixelFormat::RGB24),
    })
}

/// Returns the colours of inks on white paper.
fn printed(inks: &[u8]) -> Vec<u8> {
    let colour = |inks: &[u8]| {
        let black = 255 - u16::from(inks[3]);
        [0, 1, 2].map(|ink| ((255 - u16::from(inks[ink])) * black / 255) as u8)
    };
    inks.chunks_exact(4).flat_map(colour).collect()
}

fn other(content: &[u8]) -> Result<Decoded, Box<dyn Error>> {
    let mut decoder = ImageReader::new(Cursor::new(content)).with_guessed_format()?.into_decoder()?;
    let orientation = decoder.orientation()?;
    let profile = decoder.icc_profile()?;
    Ok(Decoded { pixels: DynamicImage::from_decoder(decoder)?, orientation, profile })
}

#[cfg(test)]
mod tests {
    use super::*;
    use image::{Rgba, RgbaImage};

    /// A picture that is red at the left and blue at the right.
    fn flag(width: u32, height: u32, alpha: u8) -> RgbaImage {
        RgbaImage::from_fn(width, height, |x, _| {
            if x < width / 2 { Rgba([255, 0, 0, alpha]) } else { Rgba([0, 0, 255, alpha]) }
        })
    }

    fn encoded(picture: &DynamicImage, format: ImageFormat) -> Vec<u8> {
        let mut bytes = Vec::new();
        picture.write_to(&mut Cursor::new(&mut bytes), format).expect("the picture is written");
        bytes
    }

    /// Returns a JPEG that a camera took while it lay on its side. Source: EXIF 2.32, tag 0x0112.
    fn turned(jpeg: &[u8]) -> Vec<u8> {
        let segment = b"\xff\xe1\0\x22Exif\0\0";
        let orientation = b"MM\0\x2a\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";
        [&jpeg[..2], segment, orientation, &jpeg[2..]].concat()
    }

    #[test]
    fn thumbnails_are_small_upright_and_keep_their_form() {
        let photo = DynamicImage::from(flag(1200, 800, 255).clone()).into_rgb8();
        let jpeg = encoded(&photo.into(), ImageFormat::Jpeg);
        let show = |content: &[u8], edge| {
            let small = small(content, edge).expect("it is a picture");
            let format = image::guess_format(&small).expect("it has a format");
            let picture = image::load_from_memory(&small).expect("it can be shown").into_rgb8();
            (format, picture.dimensions(), picture)
        };
        let (format, size, picture) = show(&jpeg, Edge::Wall);
        assert_eq!((format, size), (ImageFormat::Jpeg, (256, 171)));
        assert!(picture[(10, 10)].0[0] > 200 && picture[(245, 10)].0[2] > 200, "{:?}", picture[(10, 10)]);
        let (_, size, picture) = show(&turned(&jpeg), Edge::Row);
        assert_eq!(size, (43, 64));
        assert!(picture[(5, 5)].0[0] > 200 && picture[(5, 60)].0[2] > 200, "red is on top");
        for (format, alpha, expected) in [
            (ImageFormat::Png, 100, ImageFormat::Png),
            (ImageFormat::WebP, 255, ImageFormat::Jpeg),
            (ImageFormat::Gif, 255, ImageFormat::Jpeg),
        ] {
            let content = encoded(&flag(90, 60, alpha).into(), format);
            assert!(is_known(&content));
            let (format, size, _) = show(&content, Edge::Wall);
            assert_eq!((format, size), (expected, (90, 60)), "small pictures keep their size");
        }
        assert!(!is_known(b"<svg></svg>") && !is_known(b""));
    }
}
