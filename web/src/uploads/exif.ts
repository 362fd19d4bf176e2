// Phones give the page a fresh copy of each photo, so its modification time is the current time. This module
// restores the capture time. Source: Exif 2.32 (CIPA DC-008), § 4.6.

/**
 * A photo modified within this time may be a fresh copy. The limit is generous, because copying hundreds of
 * photos takes minutes.
 */
const MAX_COPY_AGE_MS = 3600 * 1000;
/** Exif data is near the start of the file, and is at most 64 KiB long. */
const HEADER_BYTES = 128 * 1024;
const TAGS = { exif: 0x8769, dateTime: 0x9003, zone: 0x9011 };

export async function withCaptureTime(file: File): Promise<File> {
  const isFresh = Date.now() - file.lastModified < MAX_COPY_AGE_MS;
  if (!isFresh || !file.type.startsWith("image/") || !matchMedia("(pointer: coarse)").matches) return file;
  const header = file.slice(0, HEADER_BYTES).arrayBuffer();
  // Corrupt data causes an out-of-bounds read, which throws.
  const lastModified = await header.then(readCaptureTime).catch(() => 0);
  return lastModified > 0 ? new File([file], file.name, { type: file.type, lastModified }) : file;
}

/** Returns `NaN` if the photo has no capture time. A time without a zone is read as local time. */
function readCaptureTime(header: ArrayBuffer): number {
  // Latin-1 maps each byte to one character, so string and byte offsets match.
  const text = new TextDecoder("latin1").decode(header);
  const marker = text.search(/Exif\0\0(II|MM)/);
  if (marker < 0) return NaN;
  const start = marker + 6;
  const view = new DataView(header, start);
  const isLittleEndian = text[start] === "I";
  const readTag = (table: number, tag: number) => {
    const count = view.getUint16(table, isLittleEndian);
    for (let index = 0; index < count; index++) {
      const offset = table + 2 + 12 * index;
      if (view.getUint16(offset, isLittleEndian) === tag) return view.getUint32(offset + 8, isLittleEndian);
    }
    return undefined;
  };
  const exif = readTag(view.getUint32(4, isLittleEndian), TAGS.exif);
  if (!exif) return NaN;
  const readText = (tag: number, pattern: RegExp) => {
    const offset = readTag(exif, tag);
    return (offset && pattern.exec(text.slice(start + offset))?.[0]) || "";
  };
  const dateTime = readText(TAGS.dateTime, /^\d{4}:\d\d:\d\d \d\d:\d\d:\d\d/).replace(
    /:(..):(..) /,
    "-$1-$2T",
  );
  return dateTime ? Date.parse(dateTime + readText(TAGS.zone, /^[+-]\d\d:\d\d/)) : NaN;
}
