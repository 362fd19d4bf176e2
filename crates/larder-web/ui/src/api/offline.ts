// Remembers what the user has seen, for the time without a connection: projects and the lists of folders,
// and never the content of a file. Browsers allow this over HTTPS and on their own machine.

const storeName = "seen";
const answersMax = 200;
/** How long an answer is shown again, in milliseconds. */
const keptFor = 24 * 3600 * 1000;

/** The last use of the store. One follows the other, so that nothing is kept after it was forgotten. */
let lastUse: Promise<unknown> = Promise.resolve();

/** Returns true for the paths of the answers that are remembered. */
export function isRemembered(path: string): boolean {
  return /^\/api\/projects(\/[^/]+\/entries)?$/.test(path);
}

/** Keeps an answer in place of the oldest one. A full disk only means that it is not kept. */
export function remember(address: string, text: string) {
  void withStore(async (store) => {
    await store.put(address, new Response(text, { headers: { Expires: String(Date.now() + keptFor) } }));
    for (const oldest of (await store.keys()).slice(0, -answersMax)) await store.delete(oldest);
  });
}

/** Returns an answer of the last day. */
export function recall(address: string): Promise<string | undefined> {
  return withStore(async (store) => {
    const kept = await store.match(address);
    return Number(kept?.headers.get("Expires")) > Date.now() ? kept?.text() : undefined;
  });
}

/** Forgets all answers. */
export async function forget() {
  await withStore(() => caches.delete(storeName));
}

/** Forgets all answers, unless `isOwn` returns true for the one to `address`. */
export function forgetUnless(address: string, isOwn: (text: string) => boolean) {
  void withStore(async (store) => {
    const kept = await (await store.match(address))?.text();
    if (!kept || !isOwn(kept)) await caches.delete(storeName);
  });
}

function withStore<Result>(work: (store: Cache) => Promise<Result>): Promise<Result | undefined> {
  return (lastUse = lastUse.then(() => window.caches?.open(storeName).then(work)).catch(() => undefined));
}
