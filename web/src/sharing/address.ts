// The server's address as it appears in links, invitations and QR codes.
// See docs/decisions/0715-links-use-the-ip-address.md.

import { basePath } from "../router";
import { server } from "../session/session";

/** Returns true for a host that only works on this computer. */
export function isLoopback(hostname: string): boolean {
  return /^(127\.[\d.]+|0\.0\.0\.0|\[::1?\]|(.+\.)?localhost)$/.test(hostname);
}

/** Returns the URL at which other people and devices reach this server. Show an `AddressWarning` with it. */
export function serverUrl(): string {
  const networkUrl = isLoopback(location.hostname) ? server()?.network_url : undefined;
  return server()?.public_url ?? networkUrl ?? location.origin + basePath;
}

/** Completes a link from the API, which is relative unless the server has a public URL. */
export function absoluteUrl(link: string): string {
  return link.startsWith("/") ? serverUrl() + link : link;
}
