// The router. The URL determines what the page shows, so that Back works and a copied URL opens the same view
// for another user.

import { createSignal } from "solid-js";

// A separate variable, because Vite would treat `new URL("…", import.meta.url)` as an asset to bundle.
const moduleUrl = import.meta.url;

/** The path that the server is mounted at, without a trailing slash. Usually empty. */
export const basePath = import.meta.env.DEV ? "" : new URL("..", moduleUrl).pathname.slice(0, -1);

export interface Route {
  /** The decoded path segments after `basePath`. */
  segments: string[];
  query: URLSearchParams;
}

const [route, setRoute] = createSignal<Route>({ segments: [], query: new URLSearchParams() });
export { route };

let isLink = false;
/**
 * Returns true on the pages of a share link, even for a user who is logged in. There, the link's token takes
 * the place of the project, and paths are relative to the shared folder.
 */
export const isGuest = () => isLink;

/** Reads the current URL, and follows the Back and Forward buttons. */
export function startRouter() {
  isLink = setRoute(parseRoute()).segments[0] === "s";
  addEventListener("popstate", () => setRoute(parseRoute()));
}

/** Navigates to a URL. With `replace`, Back skips the current one. */
export function navigate(url: string, options: { replace?: boolean } = {}) {
  if (options.replace) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  setRoute(parseRoute());
}

/** Updates query parameters of the current URL. `undefined` removes a parameter. */
export function updateQuery(
  changes: Record<string, string | undefined>,
  options: { replace?: boolean } = {},
) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(changes)) {
    if (value === undefined) query.delete(name);
    else query.set(name, value);
  }
  const text = query.toString();
  navigate(location.pathname + (text && "?" + text), options);
}

/** Returns the URL of a page, such as `pageUrl("settings")`. */
export function pageUrl(...segments: string[]): string {
  return basePath + "/" + segments.map(encodeURIComponent).join("/");
}

/** Returns the URL of a folder or file in a project. With `at`, the URL shows its state at that time. */
export function folderUrl(project: string, path: string, at?: string): string {
  const url = pageUrl(isLink ? "s" : "p", project, ...path.split("/").filter(Boolean));
  return at ? `${url}?at=${encodeURIComponent(at)}` : url;
}

/** A delegated click handler that routes in-app links, unless the user is opening one in another tab. */
export function handleLinkClick(event: MouseEvent) {
  const link = (event.target as Element).closest("a");
  const isPlainClick =
    event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey && !event.altKey;
  if (!link || !isPlainClick || event.defaultPrevented) return;
  if (link.target || link.hasAttribute("download") || link.origin !== location.origin) return;
  if (!isAppPath(link.pathname)) return;
  event.preventDefault();
  if (link.href !== location.href) navigate(link.pathname + link.search);
}

function isAppPath(path: string): boolean {
  const firstSegment = path.slice(basePath.length).split("/")[1] ?? "";
  if (isLink) return path.startsWith(pageUrl(...route().segments.slice(0, 2)));
  return !["api", "dav", "s", "remote.php", "invite", "auth"].includes(firstSegment);
}

function parseRoute(): Route {
  const segments = location.pathname.slice(basePath.length).split("/").filter(Boolean);
  return { segments: segments.map(safeDecode), query: new URLSearchParams(location.search) };
}

function safeDecode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}
