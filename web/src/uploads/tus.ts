// Sends one file by tus, a protocol for uploads that can be resumed.

import type { DetailedError } from "tus-js-client";
import { base } from "../address";
import { Problem, changeHeaders } from "../api/call";
import { nameOf, parentOf } from "../files/paths";
import { patiently } from "./patience";

/** From this size on, a file is sent in parts, and goes on after an interruption. */
const largeBytes = 16 * 1024 * 1024;
const partsOfLarge = 3;

export interface SentFile {
  project: string;
  path: string;
  file: File;
  /** The version that it replaces; 0 for none. */
  replaces: number;
}

/** Returns how many connections are used for a file. */
export function connectionsFor(file: File): number {
  return file.size < largeBytes ? 1 : partsOfLarge;
}

/**
 * Sends a file. `onProgress` gets the number of bytes that have been sent.
 *
 * Throws a `Problem` if the server refuses the file, and an `AbortError` if `signal` stops this. What has
 * arrived of a large file is then kept.
 */
export function send(
  sent: SentFile,
  signal: AbortSignal,
  onProgress: (bytes: number) => void,
): Promise<void> {
  return patiently(() => attempt(sent, signal, onProgress), signal);
}

async function attempt(sent: SentFile, signal: AbortSignal, onProgress: (bytes: number) => void) {
  const { project, path, file, replaces } = sent;
  const { Upload } = await import("tus-js-client");
  const isLarge = file.size >= largeBytes;
  await new Promise<void>((resolve, reject) => {
    const upload = new Upload(file, {
      // Parts have no metadata, so the address names the project.
      endpoint: `${location.origin}${base}/api/tus?project=${encodeURIComponent(project)}`,
      metadata: {
        filename: nameOf(path),
        path: parentOf(path),
        mtime: String(file.lastModified / 1000),
        if_version: String(replaces),
      },
      parallelUploads: isLarge ? partsOfLarge : 1,
      uploadDataDuringCreation: !isLarge,
      storeFingerprintForResuming: isLarge,
      removeFingerprintOnSuccess: true,
      fingerprint: async () => [project, path, file.size, file.lastModified].join("\n"),
      retryDelays: null,
      onBeforeRequest: (request) =>
        Object.entries(changeHeaders()).forEach(([name, value]) => request.setHeader(name, value)),
      onProgress,
      onSuccess: () => resolve(),
      onError: (error) => reject(problem(error)),
    });
    signal.addEventListener("abort", () => {
      void upload.abort();
      reject(signal.reason);
    });
    void (async () => {
      const [earlier] = isLarge ? await upload.findPreviousUploads() : [];
      if (earlier) upload.resumeFromPreviousUpload(earlier);
      if (!signal.aborted) upload.start();
    })();
  }).catch(async (error) => {
    // Fails if the file has gone or was changed. The request only seems to have lost its connection then.
    await file.slice(0, 1).arrayBuffer();
    throw error;
  });
}

/** Returns the reason that the server gave. */
function problem(error: Error | DetailedError): Error {
  if (!("originalRequest" in error)) return error;
  const response = error.originalResponse;
  if (!response) return new Problem(0, "unavailable", error.message);
  let said: { kind?: string; what?: string; hint?: string } = {};
  try {
    said = JSON.parse(response.getBody());
  } catch {
    // A proxy may have answered.
  }
  const { kind = "internal", what = error.message, hint } = said;
  return new Problem(response.getStatus(), kind, what, hint);
}
