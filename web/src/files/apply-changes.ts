// Sends batches of file changes to the server.

import { api, Problem } from "../api/client";
import { refresh, refreshNow } from "../api/events";
import type { Schemas } from "../api/types";

/** The maximum number of changes per request. */
const MAX_BATCH_SIZE = 1000;

/** A destination folder, possibly in another project. */
export interface Target {
  project: string;
  path: string;
  /** The display name. */
  name: string;
  /** True if an upload whose name is taken gets a numbered name, without a prompt. */
  keepsBoth?: boolean;
  /** True if an upload creates this folder when it is missing. */
  createsFolder?: boolean;
}

export interface Change {
  op: "add" | "mkdir" | "rename" | "copy" | "delete" | "undo_move";
  path: string;
  /** For `add`: the content in base64. */
  content?: string;
  to?: string;
  to_project?: string;
  on_conflict?: "fail" | "keep_both" | "replace";
  /** Also creates missing parent folders. */
  parents?: boolean;
  /** For `delete`: fails if the file, or anything in the folder, has changed since the token was read. */
  if_change_token?: number | null;
}

export type Result = Schemas["FileResult"];

/** Explains why one item of a batch failed. */
export function itemProblem({ code, message }: { code: string; message: string }): Problem {
  return Problem.from(409, { code, detail: message });
}

/** Applies changes in order. If any fail, throws the first error after applying the others. */
export async function applyChanges(project: string, deltas: Change[]): Promise<Result[]> {
  const results: Result[] = [];
  for (let index = 0; index < deltas.length; index += MAX_BATCH_SIZE) {
    const body = { deltas: deltas.slice(index, index + MAX_BATCH_SIZE) };
    results.push(
      ...(await api.post("/api/projects/{project}/changes", { params: { project }, body })).results,
    );
  }
  refresh();
  // No event reloads a list for a change deep inside a folder, but a second try needs the new token.
  if (results.some((result) => result.problem?.code === "conflict")) refreshNow();
  const problem = results.find((result) => result.problem)?.problem;
  if (problem) throw itemProblem(problem);
  return results;
}
