// Uploads a single file with tus, the resumable upload protocol.

import type { DetailedError } from "tus-js-client";
import { basePath, isGuest } from "../router";
import { Problem, csrfHeaders } from "../api/client";
import { isUnavailable } from "../api/problem";
import { nameOf, parentOf } from "../files/paths";
import { withRetry } from "./retry";
import { uploadUrls } from "./upload-urls";

/** Files of this size or larger are uploaded in parallel parts, and resume after an interruption. */
const LARGE_FILE_BYTES = 16 * 1024 * 1024;
const PARALLEL_PARTS = 3;
/** The size of a guest's requests, which must pass a proxy that limits bodies to 10 MB. */
const GUEST_REQUEST_BYTES = 8 * 1024 * 1024;

export interface Upload {
  project: string;
  path: string;
  /** The ID of the file's folder. If it is set, the server gets only the last name of `path`. */
  parentId?: string;
  file: File;
  /** The version to replace, or 0 for a new file. */
  replaces: number;
}

/** Returns how many connections the upload of a file uses. */
export function connectionsFor(file: File): number {
  return file.size < LARGE_FILE_BYTES ? 1 : PARALLEL_PARTS;
}

/**
 * Uploads a file, and retries after transient errors. `onProgress` receives the number of bytes sent so far.
 *
 * Throws a `Problem` if the server rejects the file, and an `AbortError` if `signal` is aborted. An aborted
 * upload of a large file can be resumed.
 */
export function uploadFile(
  upload: Upload,
  signal: AbortSignal,
  onProgress: (bytes: number) => void,
): Promise<void> {
  return withRetry(() => uploadOnce(upload, signal, onProgress), signal);
}

/** Like `uploadFile`, but without retries. */
export async function uploadOnce(upload: Upload, signal: AbortSignal, onProgress: (bytes: number) => void) {
  const { project, path, parentId, file, replaces } = upload;
  const { Upload: TusUpload } = await import("tus-js-client");
  // The listener below would miss an abort that happened while the library was loading.
  signal.throwIfAborted();
  const isLarge = file.size >= LARGE_FILE_BYTES;
  // A guest cannot look up files. After a lost response, only resuming avoids a duplicate.
  const isResumable = isLarge || isGuest();
  const folder: Record<string, string> = parentId ? { parent_id: parentId } : { path: parentOf(path) };
  await new Promise<void>((resolve, reject) => {
    const tus = new TusUpload(file, {
      // The URL names the project, which partial uploads need too.
      endpoint: `${location.origin}${basePath}/api/tus?project=${encodeURIComponent(project)}`,
      metadata: {
        filename: nameOf(path),
        ...folder,
        mtime: String(file.lastModified / 1000),
        if_version: String(replaces),
      },
      // If the folder is gone, the server says so before any data is sent.
      metadataForPartialUploads: folder,
      parallelUploads: isLarge ? PARALLEL_PARTS : 1,
      uploadDataDuringCreation: !isResumable,
      storeFingerprintForResuming: isResumable,
      removeFingerprintOnSuccess: true,
      fingerprint: async () => [project, path, file.size, file.lastModified].join("\n"),
      urlStorage: uploadUrls,
      retryDelays: null,
      onBeforeRequest: (request) =>
        Object.entries(csrfHeaders()).forEach(([name, value]) => request.setHeader(name, value)),
      // The library would start the file over. An error thrown here is retried like a lost connection.
      onAfterResponse(request, response) {
        const status = response.getStatus();
        if (request.getMethod() === "HEAD" && (status === 429 || isUnavailable(status)))
          throw new Error("the server is busy");
      },
      onProgress,
      onSuccess: () => resolve(),
      onError: (error) => reject(toProblem(error)),
      ...(isGuest() && {
        endpoint: `${location.origin}${basePath}/api/guest/${project}/tus`,
        parallelUploads: 1,
        chunkSize: GUEST_REQUEST_BYTES,
      }),
    });
    signal.addEventListener("abort", () => {
      void tus.abort();
      reject(signal.reason);
    });
    void (async () => {
      const [previous] = isResumable ? await tus.findPreviousUploads() : [];
      if (previous) tus.resumeFromPreviousUpload(previous);
      if (!signal.aborted) tus.start();
    })();
  }).catch(async (error) => {
    // A deleted or modified file looks like a network error. Reading from the file throws the real cause.
    await file.slice(0, 1).arrayBuffer();
    throw error;
  });
}

/** Converts a tus error into a `Problem` with the server's reason. */
function toProblem(error: Error | DetailedError): Error {
  if (!("originalRequest" in error)) return error;
  const response = error.originalResponse;
  if (!response) return Problem.from(0);
  let body = {};
  try {
    body = JSON.parse(response.getBody());
  } catch {
    // The response may come from a proxy.
  }
  return Problem.from(response.getStatus(), body);
}
