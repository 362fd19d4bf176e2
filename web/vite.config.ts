import { defineConfig } from "vite";
import solid from "vite-plugin-solid";
import { budget } from "./budget";
import { serviceWorker } from "./service-worker";

/** The server that `npm run dev` uses: the one on this machine, unless LARDER names another one. */
const server = process.env.LARDER ?? "http://127.0.0.1:4918";
// The host stays as the browser sent it: the server refuses changes that come from pages of another host.
const proxy = { target: server, changeOrigin: false, ws: true, secure: false };

export default defineConfig({
  // Addresses of files are relative, because the server may run below a path.
  base: "./",
  plugins: [solid(), serviceWorker(), budget()],
  build: {
    outDir: "../dist",
    emptyOutDir: true,
    target: "es2022",
    // The content policy allows no inline scripts, and no `data:` addresses.
    modulePreload: { polyfill: false },
    assetsInlineLimit: 0,
    // The notices of the bundled libraries, which `debian/package` ships. The server does not embed them.
    license: { fileName: "licenses/libraries.txt" },
    reportCompressedSize: false,
    // `budget` has the limits.
    chunkSizeWarningLimit: Infinity,
  },
  server: { proxy: { "/api": proxy, "/dav": proxy, "/s/": proxy } },
});
