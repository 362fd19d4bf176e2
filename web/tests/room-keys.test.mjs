// The app derives the keys and signatures that `docs/design/room-keys.md` lists. The Rust client is tested
// against the same page, so the two cannot drift apart.

import { readFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { expect } from "@playwright/test";
import { runnerImport } from "vite";
import { test } from "./fixtures.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

test("room keys and signatures match the test vectors @gate", async () => {
  const page = await readFile(path("../../docs/design/room-keys.md"), "utf8");
  const vector = (label) => page.split(`${label}\n    `)[1].slice(0, 64);
  const { deriveKeys, parseCode } = (await runnerImport(path("../src/rooms/keys.ts"))).module;
  const { proof, sign } = await deriveKeys(parseCode("4827-apple-fox-river-stone"));
  const id = "0f3c9be1d2a84c57b6e0a1f29d7c8e35";
  expect(proof).toBe(vector("\nproof"));
  expect(sign(["offer", id, "grüße.txt", 5, 65_536, false])).toBe(vector("5:65536,1:0,"));
  expect(sign(["hash", id, vector("\nHASH")])).toBe(vector("64:HASH,"));
  expect(sign(["accept", id, true])).toBe(vector("accept,32:ID,1:1,"));
  expect(sign(["sdp", id, "v=0\r\n"])).toBe(vector(String.raw`v=0\r\n,`));
  expect(sign(["receipt", id])).toBe(vector("receipt,32:ID,"));
});
