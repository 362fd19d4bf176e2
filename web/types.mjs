// Regenerates `src/api/schema.d.ts` from the binary that `cargo build` produced, or from LARDER_BIN.

import { writeFile } from "node:fs/promises";
import { SCHEMA_FILE, generateSchema } from "./tests/schema.mjs";

await writeFile(SCHEMA_FILE, await generateSchema());
