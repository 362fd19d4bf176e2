// Writes small PDF files. See ISO 32000-1 § 7.5.

/** A blue JPEG 2000 image, as scanners produce. Decoding it requires WebAssembly. */
const scan = Buffer.from(
  "AAAADGpQICANCocKAAAAFGZ0eXBqcDIgAAAAAGpwMiAAAAAtanAyaAAAABZpaGRyAAAACAAAAAgAAwgHAAAAAAAPY29scgEAAAAA" +
    "ABAAAACPanAyY/9P/1EALwAAAAAACAAAAAgAAAAAAAAAAAAAAQAAAAEAAAAAAAAAAAAAAwcBAQcBAQcBAf9SAAwAAAABAAYCAgAB" +
    "/1wAFiBASEhQSEhQSEhQSEhQSEhQSEhQ/5AACgAAAAAALAAB/5P/AAgH/wAIB99oCAAAAAAAAAAAAAAAAAAAAAAAAAD/2Q==",
  "base64",
).toString("hex");

/** Returns a file with one page per text. `catalog` and `page` are extra entries for those PDF objects. */
export function pdf(texts, { catalog = "", page = "" } = {}) {
  const font = "/Font <</F <</Type/Font/Subtype/Type1/BaseFont/Helvetica>> >>";
  const parts = `/Resources <<${font}/XObject <</I ${3 + 2 * texts.length} 0 R>> >>`;
  const picture = "/Subtype/Image/Width 8/Height 8/Filter[/ASCIIHexDecode/JPXDecode]";
  const kids = texts.map((_, at) => `${3 + 2 * at} 0 R`).join(" ");
  const objects = [
    `<</Type/Catalog/Pages 2 0 R ${catalog}>>`,
    `<</Type/Pages/Kids[${kids}]/Count ${texts.length}>>`,
    ...texts.flatMap((text, at) => {
      const drawn = `q 595 0 0 100 0 0 cm /I Do Q BT /F 24 Tf 72 740 Td (${text}) Tj ET`;
      return [
        `<</Type/Page/Parent 2 0 R/MediaBox[0 0 595 842]${parts}/Contents ${4 + 2 * at} 0 R ${page}>>`,
        `<</Length ${drawn.length}>>\nstream\n${drawn}\nendstream`,
      ];
    }),
    `<<${picture}/Length ${scan.length}>>\nstream\n${scan}\nendstream`,
  ];
  let file = "%PDF-1.4\n";
  let offsets = "0000000000 65535 f \n";
  for (const [at, object] of objects.entries()) {
    offsets += `${String(file.length).padStart(10, "0")} 00000 n \n`;
    file += `${at + 1} 0 obj\n${object}\nendobj\n`;
  }
  const count = objects.length + 1;
  const end = `trailer <</Size ${count}/Root 1 0 R>>\nstartxref\n${file.length}\n%%EOF\n`;
  return `${file}xref\n0 ${count}\n${offsets}${end}`;
}
