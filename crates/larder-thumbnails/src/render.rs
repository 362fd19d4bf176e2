//! Decodes an image and scales it down. This code runs only in the sandboxed process.

use crate::ThumbnailSize;
use image::codecs::jpeg::JpegEncoder;
use image::imageops::FilterType;
use image::metadata::Orientation;
use image::{
    DynamicImage, GenericImageView, GrayAlphaImage, GrayImage, ImageDecoder, ImageEncoder,
    ImageFormat, ImageReader, RgbImage, Rgba, RgbaImage,
};
use jpeg_decoder::PixelFormat;
use std::error::Error;
use std::io::{Cursor, Read};

/// The JPEG qualities to try, from 1 to 100. At 80, a face that is 20 pixels across is still
/// recognizable as a face. The lower ones are for previews with so much detail that it hides the
/// artifacts.
const QUALITIES: [u8; 4] = [80, 65, 50, 35];
/// A preview should take one byte for this many pixels of its bounding square: 346 KB on a phone,
/// and 699 KB on a monitor.
const PREVIEW_PIXELS_PER_BYTE: u32 = 6;
/// The longer side at which a JPEG is large enough for any size. Half of a 12-megapixel photo
/// qualifies, and needs no further scaling.
const MAX_DECODED_SIDE: u32 = 2000;
/// The largest image that is scaled with a filter, which needs up to 16 bytes per pixel.
const MAX_FILTERED_PIXELS: u64 = 10_000_000;
/// The maximum size of a color profile that is copied to the thumbnail, in bytes. Profiles from
/// phones are about 600 bytes.
const MAX_PROFILE_BYTES: usize = 4096;
/// The decoded size above which a PNG is read row by row, in bytes.
const MAX_WHOLE_PNG_BYTES: u64 = 64 << 20;
/// The maximum number of rows and of columns that are kept of such a PNG. They take up to 64 MiB.
const MAX_SAMPLED_SIDE: u32 = 4096;

/// A decoded image.
struct DecodedImage {
    pixels: DynamicImage,
    orientation: Orientation,
    /// The ICC color profile, if the image is not sRGB.
    profile: Option<Vec<u8>>,
}

/// Returns true if content starting with these bytes looks like a supported image format.
pub(crate) fn is_supported(first_bytes: &[u8]) -> bool {
    let supported = [
        ImageFormat::Jpeg,
        ImageFormat::Png,
        ImageFormat::WebP,
        ImageFormat::Gif,
    ];
    image::guess_format(first_bytes).is_ok_and(|format| supported.contains(&format))
}

/// Returns true if content starting with these bytes looks like a JPEG.
pub(crate) fn is_jpeg(first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(b"\xff\xd8\xff")
}

/// Scales an image so that its longer side is at most `size`, rotates it upright, and encodes it as
/// JPEG or PNG. If `is_upright` is true, the orientation in the metadata is ignored.
pub(crate) fn thumbnail(
    content: &[u8],
    size: ThumbnailSize,
    is_upright: bool,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut image = if is_jpeg(content) {
        // The second decoder is slower, but tolerates more flaws.
        decode_jpeg(content, size).or_else(|_| decode_other(content))?
    } else {
        decode_other(content)?
    };
    if is_upright {
        image.orientation = Orientation::NoTransforms;
    }
    scale_and_encode(image, size)
}

/// Like [`thumbnail`], but decodes only the small copy in a JPEG's Exif data, typically 160 pixels
/// wide.
pub(crate) fn embedded_thumbnail(
    content: &[u8],
    size: ThumbnailSize,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut decoder = jpeg_decoder::Decoder::new(content);
    decoder.read_info()?;
    let exif = decoder.exif_data().ok_or("no Exif data")?;
    let start = exif
        .windows(3)
        .rposition(is_jpeg)
        .ok_or("no embedded thumbnail")?;
    let orientation = read_orientation(Some(exif), decoder.xmp_data());
    scale_and_encode(
        DecodedImage {
            orientation,
            ..decode_jpeg(&exif[start..], size)?
        },
        size,
    )
}

fn scale_and_encode(image: DecodedImage, size: ThumbnailSize) -> Result<Vec<u8>, Box<dyn Error>> {
    let DecodedImage {
        pixels,
        orientation,
        profile,
    } = image;

    let mut thumbnail = scale(pixels, size);
    thumbnail.apply_orientation(orientation);

    let mut encoded = Vec::new();
    let has_transparency = thumbnail.color().has_alpha()
        && thumbnail
            .pixels()
            .any(|(_, _, Rgba([.., alpha]))| alpha < u8::MAX);
    if has_transparency {
        thumbnail
            .into_rgba8()
            .write_to(&mut Cursor::new(&mut encoded), ImageFormat::Png)?;
        return Ok(encoded);
    }

    let thumbnail = thumbnail.into_rgb8();
    let max_preview_bytes = (size.pixels().pow(2) / PREVIEW_PIXELS_PER_BYTE) as usize;
    for quality in QUALITIES {
        encoded.clear();
        let mut encoder = JpegEncoder::new_with_quality(&mut encoded, quality);
        if let Some(profile) = &profile
            && profile.len() <= MAX_PROFILE_BYTES
        {
            // Without the profile, the image merely looks paler.
            let _ = encoder.set_icc_profile(profile.clone());
        }
        encoder.encode_image(&thumbnail)?;

        if !size.is_preview() || encoded.len() <= max_preview_bytes {
            break;
        }
    }
    Ok(encoded)
}

/// Scales an image down until its longer side fits `size`.
fn scale(image: DynamicImage, size: ThumbnailSize) -> DynamicImage {
    let side = size.pixels();
    let (width, height) = image.dimensions();
    if width.max(height) <= side {
        return image;
    }

    // Averaging whole pixels is faster, but leaves jagged edges unless the image shrinks a lot.
    if size.is_preview() && u64::from(width) * u64::from(height) <= MAX_FILTERED_PIXELS {
        image.resize(side, side, FilterType::Triangle)
    } else {
        image.thumbnail(side, side)
    }
}

/// Decodes a JPEG at reduced resolution. The decoder offers four scales, and this uses the smallest
/// one that is large enough for `size`, which takes a fraction of the time and memory of a full
/// decode.
fn decode_jpeg(content: &[u8], size: ThumbnailSize) -> Result<DecodedImage, Box<dyn Error>> {
    // Some cameras omit the marker for the end of the image.
    let mut decoder = jpeg_decoder::Decoder::new(content.chain(&b"\xff\xd9"[..]));
    let side = size.pixels().min(MAX_DECODED_SIDE) as u16;
    let (width, height) = decoder.scale(side, side)?;
    let width = u32::from(width);
    let height = u32::from(height);
    let bytes = decoder.decode()?;

    let format = decoder.info().ok_or("no header")?.pixel_format;
    let pixels = match format {
        PixelFormat::RGB24 => RgbImage::from_raw(width, height, bytes).map(DynamicImage::from),
        PixelFormat::L8 => GrayImage::from_raw(width, height, bytes).map(DynamicImage::from),
        PixelFormat::L16 => {
            // Reduce each 16-bit sample to its high byte.
            let (samples, _) = bytes.as_chunks();
            let high = samples.iter().map(|pair| u16::from_ne_bytes(*pair) >> 8);
            GrayImage::from_raw(width, height, high.map(|byte| byte as u8).collect())
                .map(DynamicImage::from)
        }
        PixelFormat::CMYK32 => {
            RgbImage::from_raw(width, height, cmyk_to_rgb(&bytes)).map(DynamicImage::from)
        }
    };

    let profile = match format {
        PixelFormat::RGB24 => decoder.icc_profile(),
        _ => None,
    };
    Ok(DecodedImage {
        pixels: pixels.ok_or("too few pixels")?,
        orientation: read_orientation(decoder.exif_data(), decoder.xmp_data()),
        profile,
    })
}

/// Returns the orientation from the Exif data, or else from the XMP data.
fn read_orientation(exif: Option<&[u8]>, xmp: Option<&[u8]>) -> Orientation {
    // Some programs keep the prefix that Exif data has in a JPEG when they write WebP.
    let exif = exif.map(|exif| exif.strip_prefix(b"Exif\0\0").unwrap_or(exif));
    let from_xmp = || {
        let text = String::from_utf8_lossy(xmp?);
        // The value is either an attribute or the text of an element.
        let (_, after_name) = text.split_once("tiff:Orientation")?;
        let value = after_name.trim_start_matches(['=', '"', '\'', '>']);
        Orientation::from_exif(value.get(..1)?.parse().ok()?)
    };
    exif.and_then(Orientation::from_exif_chunk)
        .or_else(from_xmp)
        .unwrap_or(Orientation::NoTransforms)
}

/// Converts CMYK pixels to RGB.
fn cmyk_to_rgb(inks: &[u8]) -> Vec<u8> {
    // Each ink absorbs a share of its opposite color, and black absorbs a share of all three.
    let light_left = |ink: u8| 255 - u16::from(ink);
    let to_rgb = |&[cyan, magenta, yellow, black]: &[u8; 4]| {
        [cyan, magenta, yellow].map(|ink| (light_left(ink) * light_left(black) / 255) as u8)
    };
    let (pixels, _) = inks.as_chunks::<4>();
    pixels.iter().flat_map(to_rgb).collect()
}

fn decode_other(content: &[u8]) -> Result<DecodedImage, Box<dyn Error>> {
    let mut decoder = ImageReader::new(Cursor::new(content))
        .with_guessed_format()?
        .into_decoder()?;
    let [exif, xmp] =
        [decoder.exif_metadata(), decoder.xmp_metadata()].map(Result::unwrap_or_default);
    let orientation = read_orientation(exif.as_deref(), xmp.as_deref());
    let profile = decoder.icc_profile()?;
    if decoder.total_bytes() > MAX_WHOLE_PNG_BYTES
        && let Some(pixels) = sample_png(content, MAX_SAMPLED_SIDE)
    {
        return Ok(DecodedImage {
            pixels,
            orientation,
            profile,
        });
    }
    Ok(DecodedImage {
        pixels: DynamicImage::from_decoder(decoder)?,
        orientation,
        profile,
    })
}

/// Decodes a PNG row by row, and keeps at most `max_side` evenly spaced rows and columns. Returns
/// `None` if the content is not a valid PNG, or is interlaced.
fn sample_png(content: &[u8], max_side: u32) -> Option<DynamicImage> {
    let mut decoder = png::Decoder::new(Cursor::new(content));
    decoder.set_transformations(png::Transformations::normalize_to_color8());
    let mut reader = decoder.read_info().ok()?;
    if reader.info().interlaced {
        return None;
    }

    let (full_width, full_height) = reader.info().size();
    let step = full_width.max(full_height).div_ceil(max_side);
    let width = full_width.div_ceil(step);
    let height = full_height.div_ceil(step);
    let (color_type, _) = reader.output_color_type();
    let channels = color_type.samples();

    let mut bytes = Vec::with_capacity((width * height) as usize * channels);
    for y in 0..full_height {
        let row = reader.next_row().ok()??;
        if y % step == 0 {
            for pixel in row.data().chunks_exact(channels).step_by(step as usize) {
                bytes.extend_from_slice(pixel);
            }
        }
    }

    match channels {
        1 => GrayImage::from_raw(width, height, bytes).map(DynamicImage::from),
        2 => GrayAlphaImage::from_raw(width, height, bytes).map(DynamicImage::from),
        3 => RgbImage::from_raw(width, height, bytes).map(DynamicImage::from),
        _ => RgbaImage::from_raw(width, height, bytes).map(DynamicImage::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an image whose left half is red and whose right half is blue.
    fn two_color_image(width: u32, height: u32, alpha: u8) -> RgbaImage {
        RgbaImage::from_fn(width, height, |x, _| {
            if x < width / 2 {
                Rgba([255, 0, 0, alpha])
            } else {
                Rgba([0, 0, 255, alpha])
            }
        })
    }

    fn encoded(img: &DynamicImage, format: ImageFormat) -> Vec<u8> {
        let mut bytes = Vec::new();
        img.write_to(&mut Cursor::new(&mut bytes), format)
            .expect("the image is encoded");
        bytes
    }

    /// Adds an EXIF orientation that rotates the JPEG by 90 degrees. Source: EXIF 2.32, tag 0x0112.
    fn with_exif_rotation(jpeg: &[u8]) -> Vec<u8> {
        let segment = b"\xff\xe1\0\x22Exif\0\0";
        let orientation = b"MM\0\x2a\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";
        [&jpeg[..2], segment, orientation, &jpeg[2..]].concat()
    }

    #[test]
    fn the_orientation_is_found_in_prefixed_exif_and_in_xmp() {
        let jpeg = with_exif_rotation(b"\xff\xd8");
        assert_eq!(
            read_orientation(Some(&jpeg[6..]), None),
            Orientation::Rotate90
        );
        for xmp in [
            "<a tiff:Orientation='6'/>",
            "<tiff:Orientation>6</tiff:Orientation>",
        ] {
            assert_eq!(
                read_orientation(None, Some(xmp.as_bytes())),
                Orientation::Rotate90
            );
        }
    }

    #[test]
    fn a_sampled_png_keeps_its_colors_and_transparency() {
        let source = DynamicImage::from(two_color_image(59, 40, 100)).into_rgba16();
        let sampled = sample_png(&encoded(&source.into(), ImageFormat::Png), 20);
        assert_eq!(sampled, Some(two_color_image(20, 14, 100).into()));
    }

    #[test]
    fn upright_images_are_not_rotated_again_and_the_end_marker_is_optional() {
        let source = DynamicImage::from(two_color_image(60, 40, 255)).into_rgb8();
        let jpeg = with_exif_rotation(&encoded(&source.into(), ImageFormat::Jpeg));
        let bytes =
            thumbnail(&jpeg[..jpeg.len() - 2], ThumbnailSize::Row, true).expect("it is an image");
        assert_eq!(
            image::load_from_memory(&bytes)
                .expect("the thumbnail decodes")
                .dimensions(),
            (60, 40)
        );
    }

    #[test]
    fn thumbnails_are_scaled_upright_and_keep_their_aspect_ratio() {
        let source = DynamicImage::from(two_color_image(1200, 800, 255).clone()).into_rgb8();
        let jpeg = encoded(&source.into(), ImageFormat::Jpeg);
        let decoded_thumbnail = |content: &[u8], size| {
            let bytes = thumbnail(content, size, false).expect("the content is an image");
            let format = image::guess_format(&bytes).expect("it has a format");
            let img = image::load_from_memory(&bytes)
                .expect("the thumbnail decodes")
                .into_rgb8();
            (format, img.dimensions(), img)
        };
        let (format, dimensions, img) = decoded_thumbnail(&jpeg, ThumbnailSize::Gallery);
        assert_eq!((format, dimensions), (ImageFormat::Jpeg, (256, 171)));
        assert!(
            img[(10, 10)].0[0] > 200 && img[(245, 10)].0[2] > 200,
            "{:?}",
            img[(10, 10)]
        );
        let (_, dimensions, img) =
            decoded_thumbnail(&with_exif_rotation(&jpeg), ThumbnailSize::Row);
        assert_eq!(dimensions, (43, 64));
        assert!(
            img[(5, 5)].0[0] > 200 && img[(5, 60)].0[2] > 200,
            "red is on top"
        );
        for (format, alpha, expected) in [
            (ImageFormat::Png, 100, ImageFormat::Png),
            (ImageFormat::WebP, 255, ImageFormat::Jpeg),
            (ImageFormat::Gif, 255, ImageFormat::Jpeg),
        ] {
            let content = encoded(&two_color_image(90, 60, alpha).into(), format);
            assert!(is_supported(&content));
            let (format, dimensions, _) = decoded_thumbnail(&content, ThumbnailSize::Gallery);
            assert_eq!(
                (format, dimensions),
                (expected, (90, 60)),
                "small images keep their size"
            );
        }
        assert!(!is_supported(b"<svg></svg>") && !is_supported(b""));
    }
}
