// Phones hand a page a fresh copy of each photo, whose time is now. This gives it the time at which it was
// taken. Source: Exif 2.32 (CIPA DC-008), § 4.6.

/** A photo that is younger than this, in milliseconds, may be such a copy: hundreds of them take minutes. */
const freshFor = 3600 * 1000;
/** Exif is near the start of a file, and has 64 KiB at most. */
const headBytes = 128 * 1024;
const tags = { exif: 0x8769, taken: 0x9003, zone: 0x9011 };

export async function withTakenTime(file: File): Promise<File> {
  const isFresh = Date.now() - file.lastModified < freshFor;
  if (!isFresh || !file.type.startsWith("image/") || !matchMedia("(pointer: coarse)").matches) return file;
  const head = file.slice(0, headBytes).arrayBuffer();
  // Reading beyond the end of damaged data throws.
  const lastModified = await head.then(takenTime).catch(() => 0);
  return lastModified > 0 ? new File([file], file.name, { type: file.type, lastModified }) : file;
}

/** Returns `NaN` if the photo has no time. One without a time zone is in that of the phone. */
function takenTime(head: ArrayBuffer): number {
  // One letter for each byte.
  const letters = new TextDecoder("latin1").decode(head);
  const found = letters.search(/Exif\0\0(II|MM)/);
  if (found < 0) return NaN;
  const start = found + 6;
  const view = new DataView(head, start);
  const isLittle = letters[start] === "I";
  const valueOf = (table: number, tag: number) => {
    for (let at = table + 2, left = view.getUint16(table, isLittle); left > 0; at += 12, left--) {
      if (view.getUint16(at, isLittle) === tag) return view.getUint32(at + 8, isLittle);
    }
    return undefined;
  };
  const exif = valueOf(view.getUint32(4, isLittle), tags.exif);
  if (!exif) return NaN;
  const textOf = (tag: number, form: RegExp) => {
    const at = valueOf(exif, tag);
    return (at && form.exec(letters.slice(start + at))?.[0]) || "";
  };
  const taken = textOf(tags.taken, /^\d{4}:\d\d:\d\d \d\d:\d\d:\d\d/).replace(/:(..):(..) /, "-$1-$2T");
  return taken ? Date.parse(taken + textOf(tags.zone, /^[+-]\d\d:\d\d/)) : NaN;
}
