// Large, incompressible files.

import { createCipheriv, randomBytes } from "node:crypto";
import { open } from "node:fs/promises";

/** Writes a file of `size` bytes, and returns its path. */
export async function writeRandom(path, size) {
  const cipher = createCipheriv("aes-128-ctr", randomBytes(16), randomBytes(16));
  const zeros = Buffer.alloc(1 << 20);
  const file = await open(path, "w");
  for (let at = 0; at < size; at += zeros.length)
    await file.write(cipher.update(zeros.subarray(0, size - at)));
  await file.sync();
  await file.close();
  return path;
}
