// The app derives the keys and signatures that `docs/design/room-keys.md` lists. The Rust client is tested
// against the same page, so the two cannot drift apart.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { runnerImport } from "vite";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

test("room keys and signatures match the test vectors", async () => {
  const page = await readFile(path("../../docs/design/room-keys.md"), "utf8");
  const vector = (label) => page.split(`${label}\n    `)[1].slice(0, 64);
  const { deriveKeys, parseCode } = (await runnerImport(path("../src/rooms/keys.ts"))).module;
  const { proof, sign } = await deriveKeys(parseCode("4827-apple-fox-river-stone"));
  const id = "0f3c9be1d2a84c57b6e0a1f29d7c8e35";
  assert.equal(proof, vector("\nproof"));
  assert.equal(sign(["offer", id, "grüße.txt", 5, 65_536, false]), vector("5:65536,1:0,"));
  assert.equal(sign(["hash", id, vector("\nHASH")]), vector("64:HASH,"));
  assert.equal(sign(["accept", id, true]), vector("accept,32:ID,1:1,"));
  assert.equal(sign(["sdp", id, "v=0\r\n"]), vector(String.raw`v=0\r\n,`));
  assert.equal(sign(["receipt", id]), vector("receipt,32:ID,"));
});
