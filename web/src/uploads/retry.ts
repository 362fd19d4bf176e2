// Retries requests that fail with a transient error, with exponential backoff.

import { Problem, api } from "../api/client";
import { isUnavailable } from "../api/problem";

const MIN_DELAY_MS = 500;
const MAX_DELAY_MS = 10_000;
/** A locked file, rate limiting, and an internal error. */
const TRANSIENT_STATUSES = [423, 429, 500];

/**
 * Runs `request` until it succeeds or fails permanently. A 401 or 403 is retried once, because the session
 * may have expired. Throws an `AbortError` if `signal` is aborted.
 */
export type Retry = <Result>(request: () => Promise<Result>, signal?: AbortSignal) => Promise<Result>;

/** `ensureSession` runs before each retry, and waits for a login if the session has expired. */
export function createRetry(ensureSession: () => Promise<unknown>): Retry {
  return async (request, signal) => {
    let wasDenied = false;
    for (let delay = MIN_DELAY_MS; ; delay = Math.min(delay * 2, MAX_DELAY_MS)) {
      try {
        return await request();
      } catch (error) {
        signal?.throwIfAborted();
        if (!(error instanceof Problem)) throw error;
        if ([401, 403].includes(error.status) && !wasDenied) wasDenied = true;
        else if (!isUnavailable(error.status) && !TRANSIENT_STATUSES.includes(error.status)) throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, delay));
      await ensureSession().catch(() => {});
      signal?.throwIfAborted();
    }
  };
}

export const withRetry = createRetry(() => api.get("/api/me"));
