// Caches the project list and folder listings for offline use. File contents are never cached. The Cache API
// is only available over HTTPS and on localhost.

import { createSignal } from "solid-js";

const CACHE_NAME = "seen";
const MAX_ENTRIES = 200;
const MAX_AGE_MS = 24 * 3600 * 1000;

/** Cache operations run one at a time, so that an earlier write cannot land after the cache was cleared. */
let lastOperation: Promise<unknown> = Promise.resolve();

let isAllowed: (url: URL) => boolean = () => true;

/** The last listing that the server answered with 404. */
const [missingListing, setMissingListing] = createSignal<{ url: string }>();
export { missingListing, setMissingListing };

/** Returns true if responses for this path template are cached. */
export function isCacheable(path: string): boolean {
  return path === "/api/projects" || path === "/api/projects/{project}/entries";
}

/** Stores a response and evicts the oldest ones. Errors, such as a full disk, are ignored. */
export function writeCache(url: string, text: string) {
  void withCache(async (cache) => {
    if (!isAllowed(new URL(url, location.href))) return;
    await cache.put(url, new Response(text, { headers: { Expires: String(Date.now() + MAX_AGE_MS) } }));
    for (const oldest of (await cache.keys()).slice(0, -MAX_ENTRIES)) await cache.delete(oldest);
  });
}

/** Returns the cached response, unless it has expired. */
export function readCache(url: string): Promise<string | undefined> {
  return withCache(async (cache) => {
    const cached = await cache.match(url);
    return Number(cached?.headers.get("Expires")) > Date.now() ? cached?.text() : undefined;
  });
}

/** Keeps only the responses that satisfy `filter`, also of the requests that are still in flight. */
export function restrictCache(filter: (url: URL) => boolean) {
  isAllowed = filter;
  removeCached((url) => !filter(url));
}

export function removeCached(matches: (url: URL) => boolean) {
  void withCache(async (cache) => {
    for (const { url } of await cache.keys()) if (matches(new URL(url))) await cache.delete(url);
  });
}

export async function clearCache() {
  await withCache(() => caches.delete(CACHE_NAME));
}

/** Clears the cache, unless it has a response for `url` that satisfies `isValid`. */
export function clearCacheUnless(url: string, isValid: (text: string) => boolean) {
  void withCache(async (cache) => {
    const cached = await (await cache.match(url))?.text();
    if (!cached || !isValid(cached)) await caches.delete(CACHE_NAME);
  });
}

function withCache<Result>(operation: (cache: Cache) => Promise<Result>): Promise<Result | undefined> {
  const result = lastOperation
    .then(() => window.caches?.open(CACHE_NAME).then(operation))
    .catch(() => undefined);
  lastOperation = result;
  return result;
}
