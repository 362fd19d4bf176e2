// Converts between a file's bytes and the text in a textarea. A file is editable only if the round trip
// reproduces its bytes exactly.

export interface PlainText {
  /** The text as a textarea holds it: with LF line endings and no byte order mark. */
  text: string;
  /** Converts edited text back to file content. Absent if saving would change more than the user's edits. */
  serialize?: (text: string) => string;
}

/** Decodes a file, or returns `undefined` if it is binary. */
export function decodeText(bytes: Uint8Array): PlainText | undefined {
  const utf16 = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()];
  if (utf16) return { text: new TextDecoder(utf16).decode(bytes) };
  if (bytes.includes(0)) return undefined;
  let raw: string;
  try {
    raw = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    // Fall back to the most common legacy encoding, which can decode any byte.
    return { text: new TextDecoder("windows-1252").decode(bytes) };
  }
  const bom = raw.startsWith("\ufeff") ? "\ufeff" : "";
  const lineEnding = /\r\n?|\n/.exec(raw)?.[0] ?? "\n";
  const text = raw.slice(bom.length).replace(/\r\n?/g, "\n");
  const serialize = (text: string) => bom + text.replaceAll("\n", lineEnding);
  return serialize(text) === raw ? { text, serialize } : { text };
}
