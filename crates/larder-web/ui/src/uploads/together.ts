// Sends several tiny files in one request. For each of them, a request costs the browser more than its bytes.

import { call, ofProject } from "../api/call";
import type { Schemas } from "../api/types";
import { patiently } from "./patience";
import type { SentFile } from "./send";

/** Base64 adds a third to the bytes, which for larger files costs more than the request saves. */
const tinyBytes = 16 * 1024;
/** So a request stays below 1 MiB, the most that nginx accepts by default. */
export const togetherMax = 32;

/** Returns true if two files can be in one request. */
export function goTogether(one: SentFile, other: SentFile): boolean {
  return one.project === other.project && [one, other].every(isNewAndTiny);
}

function isNewAndTiny({ file, replaces }: SentFile): boolean {
  return replaces === 0 && file.size <= tinyBytes;
}

/**
 * Sends new files of one project, and returns for each whether it was added.
 *
 * Throws like `send` if one cannot be read, or if the whole request fails.
 */
export async function sendTogether(files: SentFile[], signal: AbortSignal): Promise<boolean[]> {
  const deltas = await Promise.all(files.map(additionOf));
  const address = ofProject(files[0]!.project, "changes");
  const post = () => call<Schemas["FileResults"]>("POST", address, { body: { deltas }, signal });
  return (await patiently(post, signal)).results.map((result) => !result.problem);
}

async function additionOf({ path, file }: SentFile): Promise<Schemas["FileChange"]> {
  const content = btoa(String.fromCharCode(...new Uint8Array(await file.arrayBuffer())));
  return { op: "add", path, content, parents: true, modified_at: new Date(file.lastModified).toISOString() };
}
