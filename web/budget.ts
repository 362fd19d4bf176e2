// Fails the build if the app loads too much at startup. On a phone, every kilobyte delays the first rows.

import { brotliCompressSync } from "node:zlib";
import type { Plugin, Rolldown } from "vite";

/** The limit for the scripts and styles that load before the first rows, in bytes after Brotli. */
const MAX_INITIAL_BYTES = 45_000;

export function budget(): Plugin {
  return {
    name: "budget",
    enforce: "post",
    generateBundle(_, bundle) {
      const chunks = Object.values(bundle).filter((file) => file.type === "chunk");
      const entries = chunks.filter((chunk) => chunk.isEntry).map((chunk) => chunk.fileName);
      // See `src/i18n/load.ts`.
      const catalogs = chunks.filter((chunk) => chunk.facadeModuleId?.includes(".ts?core"));
      if (catalogs.length === 0) this.error("found no catalogs in the bundle");

      // A user needs only one language, so the largest one counts.
      const initial = Math.max(
        ...catalogs.map(({ fileName }) => downloadSize(bundle, [...entries, fileName])),
      );
      console.log(`before the first rows: ${initial} of ${MAX_INITIAL_BYTES} bytes`);
      if (initial > MAX_INITIAL_BYTES)
        this.error("the bundle is over its size budget: load more of the app on demand");
    },
  };
}

function downloadSize(bundle: Rolldown.OutputBundle, roots: string[]): number {
  let bytes = 0;
  for (const name of withImports(bundle, roots)) bytes += brotliCompressSync(contentOf(bundle[name])).length;
  return bytes;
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
