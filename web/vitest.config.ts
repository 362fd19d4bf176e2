import solid from "vite-plugin-solid";
import { defineConfig } from "vitest/config";

export default defineConfig({
  // Event delegation is off because the compiled code would access `document` on import.
  plugins: [solid({ hot: false, solid: { delegateEvents: false } })],
  // Solid's default build for Node is the one for server rendering, in which effects never run.
  ssr: { resolve: { conditions: ["browser"] } },
  test: {
    include: ["src/**/*.test.ts"],
    environment: "node",
    server: { deps: { inline: [/solid-js/] } },
  },
});
