// Fails the build if the bundle is too large. On a phone, every kilobyte delays the first rows.

import { brotliCompressSync } from "node:zlib";
import type { Plugin, Rolldown } from "vite";

/** Limits in bytes after Brotli: for everything loaded before the first rows, and for all members' pages. */
const MAX_INITIAL_BYTES = 45_000;
const MAX_TOTAL_BYTES = 145_500;
/** The admin pages have their own limit, because members never open them. Their texts count for everyone. */
const MAX_ADMIN_BYTES = 5_500;
const ADMIN_FILES = /server-page/;
/** Rooms have their own limit: their word list and Argon2 alone take 8 KB, and few visits need them. */
const MAX_ROOMS_BYTES = 35_000;
const ROOM_FILES = /room/;
/** Share links and invitations have their own limit, which includes their texts in all languages. */
const MAX_GUEST_BYTES = 10_000;
const GUEST_FILES = /guest/;
/** The readers that load only when a document is opened. Markdown alone would take a tenth of the total. */
export const EXEMPT_FILES = /pdf|highlight|markdown|office/;
/** Matches the module ID of one part of a catalog. See `src/i18n/load.ts`. */
const CATALOG_MODULE = /\/i18n\/(?<language>\w\w)\.ts\?(?<part>core|features)/;

export function budget(): Plugin {
  return {
    name: "budget",
    enforce: "post",
    generateBundle(_, bundle) {
      const files = Object.values(bundle).filter((file) => /\.(js|css)$/.test(file.fileName));
      const sizes = new Map(files.map((file) => [file.fileName, brotliCompressSync(contentOf(file)).length]));
      const sum = (names: Iterable<string>) =>
        [...names].reduce((sum, name) => sum + (sizes.get(name) ?? 0), 0);

      const chunks = files.filter((file) => file.type === "chunk");
      const entries = chunks.filter((chunk) => chunk.isEntry).map((chunk) => chunk.fileName);
      const catalogs = findCatalogs(chunks);
      if (catalogs.length === 0) this.error("found no catalogs in the bundle");
      const catalogFiles = catalogs.flatMap(({ core, features }) => [core, features]);
      const appFiles = [...sizes.keys()].filter((name) => !catalogFiles.includes(name));
      const pageFiles = appFiles.filter(
        (name) => ![EXEMPT_FILES, ROOM_FILES, ADMIN_FILES, GUEST_FILES].some((files) => files.test(name)),
      );

      // A user needs only one language, so the largest one counts.
      const initial = Math.max(...catalogs.map(({ core }) => sum(withImports(bundle, [...entries, core]))));
      const total = Math.max(...catalogs.map(({ core, features }) => sum([...pageFiles, core, features])));
      const rooms = sum(appFiles.filter((name) => ROOM_FILES.test(name)));
      const admin = sum(appFiles.filter((name) => ADMIN_FILES.test(name)));
      const guests = sum(appFiles.filter((name) => GUEST_FILES.test(name)));

      console.log(`before the first rows: ${initial} of ${MAX_INITIAL_BYTES} bytes`);
      console.log(`members' pages: ${total} of ${MAX_TOTAL_BYTES} bytes`);
      console.log(`rooms: ${rooms} of ${MAX_ROOMS_BYTES} bytes`);
      console.log(`admin pages: ${admin} of ${MAX_ADMIN_BYTES} bytes`);
      console.log(`guest pages: ${guests} of ${MAX_GUEST_BYTES} bytes`);
      if (
        initial > MAX_INITIAL_BYTES ||
        total > MAX_TOTAL_BYTES ||
        rooms > MAX_ROOMS_BYTES ||
        admin > MAX_ADMIN_BYTES ||
        guests > MAX_GUEST_BYTES
      )
        this.error("the bundle is over its size budget: load more of the app on demand");
    },
  };
}

/** Returns the file names of the two chunks of each language. */
function findCatalogs(chunks: Rolldown.OutputChunk[]): { core: string; features: string }[] {
  const catalogs = new Map<string, { core: string; features: string }>();
  for (const chunk of chunks) {
    const match = chunk.facadeModuleId?.match(CATALOG_MODULE);
    if (!match) continue;
    const { language, part } = match.groups!;
    catalogs.set(language, { core: "", features: "", ...catalogs.get(language), [part]: chunk.fileName });
  }
  return [...catalogs.values()];
}

/** Returns the given chunks, everything they import statically, and their stylesheets. */
function withImports(bundle: Rolldown.OutputBundle, roots: string[]): Set<string> {
  const needed = new Set<string>();
  const add = (name: string) => {
    const chunk = bundle[name];
    if (needed.has(name) || chunk?.type !== "chunk") return;
    needed.add(name);
    chunk.imports.forEach(add);
    chunk.viteMetadata?.importedCss.forEach((style) => needed.add(style));
  };
  roots.forEach(add);
  return needed;
}

function contentOf(file: Rolldown.OutputAsset | Rolldown.OutputChunk): string | Uint8Array {
  return file.type === "chunk" ? file.code : file.source;
}
