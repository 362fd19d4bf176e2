// The compiler checks every request against `schema.d.ts`, which only helps while that file matches the server.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { SCHEMA_FILE, generateSchema } from "./schema.mjs";

test("schema.d.ts matches the server's OpenAPI document", async () => {
  const isCurrent = (await readFile(SCHEMA_FILE, "utf8")) === (await generateSchema());
  assert.ok(
    isCurrent,
    "web/src/api/schema.d.ts is out of date: run `cargo build`, then `npm run types` in web/, and commit the result",
  );
});
