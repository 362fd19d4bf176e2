// Generates the TypeScript types for the server's OpenAPI document.

import openapiTS, { COMMENT_HEADER, astToString } from "openapi-typescript";
import { startServer } from "./server.mjs";

export const SCHEMA_FILE = new URL("../src/api/schema.d.ts", import.meta.url);

/** Starts a temporary server, and returns what `schema.d.ts` should contain. */
export async function generateSchema() {
  const server = await startServer();
  try {
    const document = await (await server.send("GET", "/api/openapi.json")).json();
    // By default, the generator makes fields with a default value required, even in request bodies.
    return COMMENT_HEADER + astToString(await openapiTS(document, { defaultNonNullable: false }));
  } finally {
    await server.stop();
  }
}
