// Reads the XML parts of an office document, which is a zip archive. See PKWARE's APPNOTE.TXT, section 4.3.

/** The limit for all parts together after decompression. Their DOM takes about ten times as much. */
const MAX_XML_BYTES = 16 << 20;
const END_SIGNATURE = 0x06054b50;

/** Returns a part's root element, or `undefined` if there is no such part. */
export type PartReader = (name: string) => Promise<Element | undefined>;

/** Opens an archive. This function and the reader throw if the archive is malformed or too large. */
export function openParts(archive: ArrayBuffer): PartReader {
  const view = new DataView(archive);
  const u16 = (at: number) => view.getUint16(at, true);
  const u32 = (at: number) => view.getUint32(at, true);
  let end = archive.byteLength - 22;
  while (u32(end) !== END_SIGNATURE) end--;
  // The offset of each part's header in the central directory.
  const headers = new Map<string, number>();
  for (let left = u16(end + 10), at = u32(end + 16); left > 0; left--) {
    headers.set(new TextDecoder().decode(new Uint8Array(archive, at + 46, u16(at + 28))), at);
    at += 46 + u16(at + 28) + u16(at + 30) + u16(at + 32);
  }

  let totalBytes = 0;
  return async (name) => {
    const header = headers.get(name);
    if (header === undefined) return undefined;
    const [isCompressed, length, local] = [u16(header + 10) !== 0, u32(header + 20), u32(header + 42)];
    const start = local + 30 + u16(local + 26) + u16(local + 28);
    // Feed the decompressor in small slices, because it inflates each one at once, up to a thousandfold.
    let rest = new Uint8Array(archive, start, length);
    let stream = new ReadableStream({
      pull(output) {
        output.enqueue(rest.subarray(0, 4096));
        rest = rest.subarray(4096);
        if (rest.length === 0) output.close();
      },
    });
    if (isCompressed) stream = stream.pipeThrough(new DecompressionStream("deflate-raw"));
    const [reader, decoder] = [stream.getReader(), new TextDecoder()];
    let xml = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      totalBytes += part.value.length;
      if (totalBytes > MAX_XML_BYTES) throw new Error("too large");
      xml += decoder.decode(part.value, { stream: true });
    }
    // Entities could expand beyond the limit.
    if (xml.includes("<!ENTITY")) throw new Error("too large");
    const parsed = new DOMParser().parseFromString(xml, "text/xml");
    if (parsed.querySelector("parsererror")) throw new Error("malformed");
    return parsed.documentElement;
  };
}
