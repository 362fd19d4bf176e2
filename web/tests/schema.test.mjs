// The compiler checks every request against `schema.d.ts`, which only helps while that file matches the server.

import { readFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { test } from "./fixtures.mjs";
import { SCHEMA_FILE, generateSchema } from "./schema.mjs";

test("schema.d.ts matches the server's OpenAPI document @gate", async ({ server }) => {
  const isCurrent = (await readFile(SCHEMA_FILE, "utf8")) === (await generateSchema(server));
  expect(
    isCurrent,
    "web/src/api/schema.d.ts is out of date: run `cargo build`, then `npm run types` in web/, and commit the result",
  ).toBe(true);
});
