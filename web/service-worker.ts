// Builds the service worker. It lists the files of this build, so that browsers replace it after an upgrade.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { minifySync, type Plugin } from "vite";
import { exempt } from "./budget";

export function serviceWorker(): Plugin {
  return {
    name: "service-worker",
    enforce: "post",
    generateBundle(_, bundle) {
      const files = Object.keys(bundle).filter((name) => name.startsWith("assets/") && !exempt.test(name));
      const list = JSON.stringify(files.sort());
      const version = createHash("sha256").update(list).digest("hex").slice(0, 8);
      const own = readFileSync(new URL("src/install/service-worker.js", import.meta.url), "utf8");
      const fileName = "service-worker.js";
      const { code } = minifySync(fileName, `const appFiles = ${list}, version = "${version}";\n${own}`);
      this.emitFile({ type: "asset", fileName, source: code });
    },
  };
}
