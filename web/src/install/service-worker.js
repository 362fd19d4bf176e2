// Starts the app without a connection, and takes the files that other apps share with it. It stores the files
// of the app and nothing of a user. The page always comes from the server if that answers, and it names the
// files of its version, so an upgrade counts at once.
//
// `../../service-worker.ts` builds this, with `appFiles` and `version` before it.

const { scope } = registration;
const storeName = `app ${scope} ${version}`;
/** How long shared files wait for the page, in milliseconds. They are in memory only. */
const handOverFor = 60_000;

let shared = [];

addEventListener("install", (event) => {
  // Browsers that know this send requests for files and thumbnails without starting the worker.
  const api = { condition: { urlPattern: `${scope}api/*` }, source: "network" };
  event.addRoutes?.(api).catch(() => {});
  const stored = caches.open(storeName).then((store) => store.addAll(["./", ...appFiles]));
  event.waitUntil(stored.then(() => skipWaiting()));
});

addEventListener("activate", (event) => event.waitUntil(takeOver()));

addEventListener("fetch", (event) => {
  const { request } = event;
  if (!request.url.startsWith(scope)) return;
  const path = request.url.slice(scope.length).split(/[?#]/)[0];
  if (request.method === "POST" && path === "shared") {
    event.respondWith(receive(event));
  } else if (request.mode === "navigate" && /^(p\/|$)/.test(path)) {
    event.respondWith(fetch(request).catch(() => stored("./")));
  } else if (appFiles.includes(path)) {
    event.respondWith(stored(path).then((file) => file ?? fetch(request)));
  }
});

// Each page asks when it begins.
addEventListener("message", ({ source }) => shared.length > 0 && source.postMessage(shared.splice(0)));

async function takeOver() {
  for (const name of await caches.keys()) {
    if (name.startsWith(`app ${scope} `) && name !== storeName) await caches.delete(name);
  }
  await clients.claim();
}

function stored(path) {
  return caches.match(path, { cacheName: storeName, ignoreVary: true });
}

/** Source: W3C Web Share Target API, and `share_target` in the manifest. */
async function receive(event) {
  // Apps have no web address. A page can hide its own, so the user confirms the files, too.
  const { referrer } = event.request;
  if (/^https?:/.test(referrer) && !referrer.startsWith(scope)) return Response.error();
  shared = (await event.request.formData()).getAll("files").filter((file) => file.name);
  event.waitUntil(new Promise((over) => setTimeout(over, handOverFor)));
  return Response.redirect(scope, 303);
}
