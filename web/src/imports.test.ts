// Importing a module must have no side effects: `main.tsx` starts the app explicitly. Node has no DOM, so a module
// that touches the DOM throws here. The other ways to start something are replaced by functions that throw.

import { afterAll, beforeAll, expect, test, vi } from "vitest";

const modules = import.meta.glob([
  "./**/*.{ts,tsx}",
  "!./**/*.{d,test}.ts",
  "!./**/fixtures.ts",
  "!./main.tsx",
  "!./**/*-worker.ts",
]);

const forbidden = vi.hoisted(() => (name: string) => () => {
  throw new Error(`${name} was used on import`);
});

vi.mock("solid-js", async (importOriginal) => {
  const names = [
    "createRoot",
    "createEffect",
    "createRenderEffect",
    "createComputed",
    "createResource",
    "onMount",
  ];
  return {
    ...(await importOriginal<object>()),
    ...Object.fromEntries(names.map((name) => [name, forbidden(name)])),
  };
});
// PDF.js itself needs a DOM.
vi.mock("pdfjs-dist/legacy/build/pdf.mjs", () => ({ GlobalWorkerOptions: {} }));

beforeAll(() => {
  for (const name of ["fetch", "WebSocket", "setTimeout", "setInterval"])
    vi.stubGlobal(name, forbidden(name));
  // Newer versions of Node define these.
  for (const name of ["navigator", "localStorage", "sessionStorage"]) vi.stubGlobal(name, undefined);
});
afterAll(() => void vi.unstubAllGlobals());

test.each(Object.keys(modules))("importing %s has no side effects", { timeout: 120_000 }, async (path) => {
  await expect(modules[path]!()).resolves.toBeDefined();
});
