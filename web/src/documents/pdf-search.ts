// Finds text in a PDF. The browser's own search would see only the few pages that are rendered.

import type { PDFDocumentProxy } from "pdfjs-dist/legacy/build/pdf.mjs";
import { createEffect, createMemo, createSignal, onCleanup } from "solid-js";

/** A search stops after this many matches. */
const MAX_MATCHES = 1000;
/** The pause in typing after which a search starts. */
const DEBOUNCE_MS = 200;

export interface PdfMatch {
  pageNumber: number;
  /** Offsets in the page's text. */
  start: number;
  end: number;
}

export type PdfSearch = ReturnType<typeof createPdfSearch>;

/** Searches the first `pageCount` pages whenever the query changes. Matches appear as they are found. */
export function createPdfSearch(file: PDFDocumentProxy, pageCount: number) {
  const [query, setQuery] = createSignal("");
  const [matches, setMatches] = createSignal<PdfMatch[]>([]);
  const [index, setIndex] = createSignal(0);
  const [isDone, setDone] = createSignal(false);
  const current = createMemo(() => matches()[index()]);

  createEffect(() => {
    setMatches([]);
    setIndex(0);
    setDone(false);
    // A PDF only positions its glyphs, so white space may be missing, or appear within a word.
    const letters = [...query().replace(/\s/g, "")].map(
      (letter) => `\\u{${letter.codePointAt(0)!.toString(16)}}`,
    );
    if (letters.length === 0) return;
    const controller = new AbortController();
    const timer = setTimeout(scan, DEBOUNCE_MS, new RegExp(letters.join("\\s*"), "giu"), controller.signal);
    onCleanup(() => (clearTimeout(timer), controller.abort()));
  });

  async function scan(pattern: RegExp, signal: AbortSignal) {
    const found: PdfMatch[] = [];
    for (let pageNumber = 1; pageNumber <= pageCount && found.length < MAX_MATCHES; pageNumber++) {
      // A corrupt page has no matches.
      const text = await readText(pageNumber).catch(() => "");
      if (signal.aborted) return;
      const countBefore = found.length;
      for (const match of text.matchAll(pattern)) {
        found.push({ pageNumber, start: match.index, end: match.index + match[0].length });
        if (found.length === MAX_MATCHES) break;
      }
      if (found.length > countBefore) setMatches([...found]);
    }
    setDone(true);
  }

  async function readText(pageNumber: number): Promise<string> {
    // `getTextContent` iterates over this stream with `for await`, which Safari does not support.
    const reader = (await file.getPage(pageNumber)).streamTextContent().getReader();
    let text = "";
    for (let part = await reader.read(); !part.done; part = await reader.read())
      for (const item of part.value.items) text += item.str ?? "";
    return text;
  }

  function step(direction: 1 | -1) {
    const count = matches().length;
    if (count > 0) setIndex((index() + direction + count) % count);
  }

  return { query, setQuery, matches, index, current, isDone, step };
}

/** Returns the rectangles that a match covers in its page's text layer, relative to the viewport. */
export function rectanglesOf(match: PdfMatch, textLayer: Element): DOMRect[] {
  const rectangles: DOMRect[] = [];
  const walker = document.createTreeWalker(textLayer, NodeFilter.SHOW_TEXT);
  let offset = 0;
  while (offset < match.end && walker.nextNode()) {
    const node = walker.currentNode as Text;
    if (offset + node.length > match.start) {
      const range = new Range();
      range.setStart(node, Math.max(0, match.start - offset));
      range.setEnd(node, Math.min(node.length, match.end - offset));
      rectangles.push(range.getBoundingClientRect());
    }
    offset += node.length;
  }
  return rectangles;
}
