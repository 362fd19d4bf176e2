// Regenerates `src/api/schema.d.ts` from the binary that `cargo build` produced, or from LARDER_TEST_BINARY.

import { writeFile } from "node:fs/promises";
import { SCHEMA_FILE, generateSchema } from "./tests/schema.mjs";
import { startServer } from "./tests/server.mjs";

const server = await startServer();
try {
  await writeFile(SCHEMA_FILE, await generateSchema(server));
} finally {
  await server.stop();
}
