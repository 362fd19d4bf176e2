// Remembers the URLs of unfinished tus uploads in localStorage, so that a large file resumes where it stopped.
// The records outlive the session, so unlike the library's own records, they contain no names.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import type { PreviousUpload, UrlStorage } from "tus-js-client";

/** The key of version 0.1.0: the fingerprint in clear, which has several lines, and a random number. */
const OLD_KEY = /^tus::(.*\n.*)::\d+$/s;

const keyOf = (fingerprint: string) => `tus::${bytesToHex(blake3(new TextEncoder().encode(fingerprint)))}`;

export const uploadUrls: UrlStorage = {
  // The library never calls this.
  findAllUploads: async () => [],
  async findUploadsByFingerprint(fingerprint) {
    const urlStorageKey = keyOf(fingerprint);
    convertOldUploadUrls();
    const stored = localStorage.getItem(urlStorageKey);
    return stored ? [{ ...JSON.parse(stored), urlStorageKey }] : [];
  },
  addUpload: async (fingerprint, upload) => store(fingerprint, upload),
  removeUpload: async (key) => localStorage.removeItem(key),
};

/** Removes the names from the records of version 0.1.0. */
export function convertOldUploadUrls() {
  for (const key of Object.keys(localStorage)) {
    const fingerprint = key.match(OLD_KEY)?.[1];
    if (!fingerprint) continue;

    const upload = JSON.parse(localStorage.getItem(key) ?? "null");
    localStorage.removeItem(key);
    if (upload) store(fingerprint, upload);
  }
}

function store(fingerprint: string, { uploadUrl, parallelUploadUrls }: PreviousUpload): string {
  const key = keyOf(fingerprint);
  try {
    localStorage.setItem(key, JSON.stringify({ uploadUrl, parallelUploadUrls }));
  } catch {
    // The storage is full. After an interruption, the file starts over.
  }
  return key;
}
