// Builds the service worker. It embeds this build's file list, so browsers replace it after an upgrade.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { minifySync, type Plugin } from "vite";

/** The document readers are not cached: they take megabytes, and documents cannot be opened offline. */
const DOCUMENT_READERS = /pdf|highlight|markdown|office/;

export function serviceWorker(): Plugin {
  return {
    name: "service-worker",
    enforce: "post",
    generateBundle(_, bundle) {
      const files = Object.keys(bundle).filter(
        (name) => name.startsWith("assets/") && !DOCUMENT_READERS.test(name),
      );
      const list = JSON.stringify(files.sort());
      const version = createHash("sha256").update(list).digest("hex").slice(0, 8);
      const source = readFileSync(new URL("src/install/service-worker.js", import.meta.url), "utf8");
      const fileName = "service-worker.js";
      const { code } = minifySync(fileName, `const appFiles = ${list}, version = "${version}";\n${source}`);
      this.emitFile({ type: "asset", fileName, source: code });
    },
  };
}
