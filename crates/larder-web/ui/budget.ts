// Fails a build whose files are too large: on a phone, each kilobyte delays the first rows.

import { brotliCompressSync } from "node:zlib";
import type { Plugin, Rolldown } from "vite";

/** The most that is loaded before the first rows, and by all pages together, in bytes after Brotli. */
const firstMax = 45_000;
const allMax = 150_000;
/** Rooms have a limit of their own: their words and Argon2 alone take 8 KB, and few visits need them. */
const roomsMax = 35_000;
const ofRooms = /room/;
/** Large libraries that only an open document loads. That for Markdown alone would take a tenth of all. */
export const exempt = /pdf|highlight|markdown/;

export function budget(): Plugin {
  return {
    name: "budget",
    enforce: "post",
    generateBundle(_, bundle) {
      const files = Object.values(bundle).filter((file) => /\.(js|css)$/.test(file.fileName));
      const bytes = new Map(files.map((file) => [file.fileName, brotliCompressSync(contentOf(file)).length]));
      const sum = (names: Iterable<string>) =>
        [...names].reduce((sum, name) => sum + (bytes.get(name) ?? 0), 0);
      const first = sum(neededAtFirst(bundle));
      const all = sum([...bytes.keys()].filter((name) => !exempt.test(name) && !ofRooms.test(name)));
      const rooms = sum([...bytes.keys()].filter((name) => ofRooms.test(name)));
      console.log(`before the first rows: ${first} of ${firstMax} bytes; in all: ${all} of ${allMax}`);
      console.log(`rooms: ${rooms} of ${roomsMax}`);
      if (first > firstMax || all > allMax || rooms > roomsMax)
        this.error("the app is too large: load parts when they are needed");
    },
  };
}

/** Returns the entry, and all that it imports at once, with their styles. */
function neededAtFirst(bundle: Rolldown.OutputBundle): Set<string> {
  const needed = new Set<string>();
  const add = (name: string) => {
    const chunk = bundle[name];
    if (needed.has(name) || chunk?.type !== "chunk") return;
    needed.add(name);
    chunk.imports.forEach(add);
    chunk.viteMetadata?.importedCss.forEach((style) => needed.add(style));
  };
  const entries = Object.values(bundle).filter((file) => file.type === "chunk" && file.isEntry);
  entries.forEach((entry) => add(entry.fileName));
  return needed;
}

function contentOf(file: Rolldown.OutputAsset | Rolldown.OutputChunk): string | Uint8Array {
  return file.type === "chunk" ? file.code : file.source;
}
