// Compares files with those that the server has, so that nothing is sent twice.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { call, ofProject } from "../api/call";
import type { Entry } from "../api/types";
import type { Target } from "../files/changes";
import { inFolder, nameOf, parentOf, stemLength } from "../files/paths";
import { patiently } from "./patience";

/** Read at once for a hash: some 5 ms of work, so that the page stays quick. */
const sliceBytes = 512 * 1024;
/** The names that are tried for a file beside one with the same name: “plan (2).txt” and so on. */
const numbersMax = 20;

/** Returns what is at some paths of a project: up to 1,000. */
export async function entriesAt(project: string, paths: string[]): Promise<(Entry | null)[]> {
  const address = ofProject(project, "entries", "lookup");
  const ask = () => call<{ items: (Entry | null)[] }>("POST", address, { body: { paths } });
  return (await patiently(ask)).items;
}

/**
 * Returns true if a file is the one on the server. Equal sizes and times are enough, as for rsync. With
 * another time, the content decides, if the server knows its hash.
 */
export async function isSame(file: File, entry: Entry): Promise<boolean> {
  if (entry.type === "folder" || entry.size !== file.size) return false;
  if (Date.parse(entry.modified_at) === file.lastModified) return true;
  return Boolean(entry.hash) && (await hashOf(file)) === entry.hash;
}

async function hashOf(file: File): Promise<string> {
  const hash = blake3.create();
  for (let at = 0; at < file.size; at += sliceBytes) {
    hash.update(new Uint8Array(await file.slice(at, at + sliceBytes).arrayBuffer()));
  }
  return bytesToHex(hash.digest());
}

/**
 * Returns a free path for a file whose name is taken, or `undefined` if an earlier attempt has stored it
 * under such a name.
 */
export async function pathBeside(target: Target, path: string, file: File): Promise<string | undefined> {
  const name = nameOf(path);
  const [stem, end] = [name.slice(0, stemLength(name)), name.slice(stemLength(name))];
  const paths = Array.from({ length: numbersMax }, (_, at) =>
    inFolder(parentOf(path), `${stem} (${at + 2})${end}`),
  );
  const entries = await entriesAt(target.project, paths);
  for (const [at, entry] of entries.entries()) {
    if (!entry) return paths[at];
    if (await isSame(file, entry)) return undefined;
  }
  return inFolder(parentOf(path), `${stem} (${Date.now()})${end}`);
}
