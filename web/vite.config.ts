import { defineConfig } from "vite";
import solid from "vite-plugin-solid";
import { budget } from "./budget.ts";
import { serviceWorker } from "./service-worker.ts";

/** The backend for `npm run dev`: the local server, unless LARDER is set. */
const server = process.env.LARDER ?? "http://127.0.0.1:4918";
// Keep the browser's Host header, because the server rejects changes from pages on another host.
const proxy = { target: server, changeOrigin: false, ws: true, secure: false };

/**
 * Merges lazily loaded modules that are used together. A chunk of a few hundred bytes hardly compresses, and
 * costs a request. The first group keeps the startup code out of the others.
 */
const chunkGroups = [
  { name: "app", tags: ["$initial" as const] },
  { name: "texts", test: /src\/i18n\/features/ },
  { name: "components", test: /src\/(components\/|people\/(avatar|login-name|roles))/ },
  { name: "search", test: /src\/(search|recent|starred)\// },
  { name: "viewer", test: /src\/(details|viewer)\// },
  { name: "history", test: /src\/(history|deleted)\// },
  { name: "sharing", test: /src\/(people|sharing)\// },
  { name: "settings", test: /src\/(devices|phone|settings)\/(?!qr)/ },
];

export default defineConfig({
  // Asset URLs are relative, because the server may be mounted at a subpath.
  base: "./",
  plugins: [solid(), serviceWorker(), budget()],
  build: {
    outDir: "dist",
    emptyOutDir: true,
    target: "es2022",
    // The content security policy allows neither inline scripts nor `data:` URLs.
    modulePreload: { polyfill: false },
    assetsInlineLimit: 0,
    // License notices for bundled libraries. `packaging/debian/package` ships them, and the server does not
    // embed them.
    license: { fileName: "licenses/libraries.txt" },
    rolldownOptions: { output: { codeSplitting: { groups: chunkGroups } } },
    reportCompressedSize: false,
    // The `budget` plugin enforces the size limit.
    chunkSizeWarningLimit: Infinity,
  },
  server: { proxy: { "/api": proxy, "/dav": proxy, "/s/": proxy } },
});
