// Uploads several tiny files in one request, because the overhead of a request outweighs their size.

import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { nameOf } from "../files/paths";
import type { Upload } from "./tus";

/** Base64 adds a third to the size. For larger files, that costs more than the saved request. */
const MAX_TINY_BYTES = 16 * 1024;
/** Keeps a request below 1 MiB, which is nginx's default limit. */
export const MAX_BUNDLE_FILES = 32;

/** Returns true if two files can share a request. */
export function canBundle(a: Upload, b: Upload): boolean {
  return a.project === b.project && [a, b].every(isNewAndTiny);
}

function isNewAndTiny({ file, replaces }: Upload): boolean {
  return replaces === 0 && file.size <= MAX_TINY_BYTES;
}

/**
 * Uploads new files to one project, and returns whether each one was added.
 *
 * Throws if a file is unreadable or the whole request fails.
 */
export async function uploadBundle(uploads: Upload[], signal: AbortSignal): Promise<boolean[]> {
  const params = { project: uploads[0]!.project };
  const deltas = await Promise.all(uploads.map(toChange));
  const { results } = await api.post("/api/projects/{project}/changes", { params, body: { deltas }, signal });
  return results.map((result) => !result.problem);
}

async function toChange({ path, parentId, file }: Upload): Promise<Schemas["FileChange"]> {
  const content = btoa(String.fromCharCode(...new Uint8Array(await file.arrayBuffer())));
  const modified = new Date(file.lastModified).toISOString();
  return { op: "add", parent_id: parentId, path: nameOf(path), content, modified_at: modified };
}
