// Turns the bytes of a file into the text of a field, and back. A file can be edited only if that returns
// exactly its bytes.

export interface PlainText {
  /** With line feeds only, as a field has it, and without a byte order mark. */
  text: string;
  /** Returns the content of the file for another text. Absent if saving would change more than was typed. */
  content?: (text: string) => string;
}

/** Returns the text of a file, or `undefined` if it has none. */
export function plainText(bytes: Uint8Array): PlainText | undefined {
  const wide = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()];
  if (wide) return { text: new TextDecoder(wide).decode(bytes) };
  if (bytes.includes(0)) return undefined;
  let whole: string;
  try {
    whole = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    // The most common one of the older encodings. It has a letter for each byte.
    return { text: new TextDecoder("windows-1252").decode(bytes) };
  }
  const mark = whole.startsWith("\ufeff") ? "\ufeff" : "";
  const lineEnd = /\r\n?|\n/.exec(whole)?.[0] ?? "\n";
  const text = whole.slice(mark.length).replace(/\r\n?/g, "\n");
  const content = (text: string) => mark + text.replaceAll("\n", lineEnd);
  return content(text) === whole ? { text, content } : { text };
}
