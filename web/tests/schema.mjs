// Generates the TypeScript types for the server's OpenAPI document.

import openapiTS, { COMMENT_HEADER, astToString } from "openapi-typescript";

export const SCHEMA_FILE = new URL("../src/api/schema.d.ts", import.meta.url);

/** Returns what `schema.d.ts` should contain. */
export async function generateSchema(server) {
  const document = await server.json("/api/openapi.json");
  // By default, the generator makes fields with a default value required, even in request bodies.
  return COMMENT_HEADER + astToString(await openapiTS(document, { defaultNonNullable: false }));
}
