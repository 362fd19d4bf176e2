// A test is skipped on a machine that lacks something it needs. In CI it fails instead, so that no test is
// left out unnoticed.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { test } from "@playwright/test";

/** Returns the path of a program in PATH, or `undefined`. */
export function findProgram(name) {
  const candidates = process.env.PATH.split(delimiter).map((folder) => join(folder, name));
  return candidates.find(existsSync);
}

/** Skips the current test unless `isMet`. In a `beforeAll` hook, this skips all tests of the file. */
export function requireThat(isMet, reason) {
  if (isMet) return;
  if (process.env.CI) throw new Error(reason);
  console.log(`skipped: ${reason}`);
  test.skip(true, reason);
}

export function requirePrograms(...names) {
  for (const name of names) requireThat(findProgram(name), `${name} is not installed`);
}
