// Reads what the app has left in the browser's storage.

import { expect } from "@playwright/test";

/** Returns the keys and values of every kind of storage as one text, apart from the app's own files. */
export function storedText(page) {
  return page.evaluate(async () => {
    const result = (request) => new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
    const found = [Object.entries(localStorage), Object.entries(sessionStorage)];

    for (const name of await caches.keys()) {
      if (name.startsWith("app ")) continue;
      const cache = await caches.open(name);
      for (const { url } of await cache.keys()) found.push(url, await (await cache.match(url))?.text());
    }

    for (const { name } of await indexedDB.databases()) {
      const opening = indexedDB.open(name);
      // The app has just deleted the database, so it must not be created here.
      opening.onupgradeneeded = () => opening.transaction.abort();
      const database = await Promise.race([
        result(opening),
        new Promise((done) => (opening.onerror = () => done())),
      ]);
      for (const store of database?.objectStoreNames ?? [])
        found.push(await result(database.transaction(store).objectStore(store).getAll()));
      database?.close();
    }

    return JSON.stringify(found, (_, value) => {
      if (value instanceof FileSystemHandle) return value.name;
      return value instanceof Map ? [...value] : value;
    });
  });
}

/** Expects that of the names that `pattern` matches, the storage holds exactly `names`. */
export async function expectStored(page, pattern, names) {
  const find = async () => [...new Set((await storedText(page)).match(pattern))].sort();
  await expect.poll(find).toEqual(names.toSorted());
}
