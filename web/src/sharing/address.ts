// The server's address as it appears in links, invitations and QR codes.
// See docs/decisions/0715-links-use-the-ip-address.md.

import { basePath } from "../router";
import { server } from "../session/session";

/** Returns true for a host that only works on this computer. */
export function isLoopback(hostname: string): boolean {
  return /^(127\.[\d.]+|0\.0\.0\.0|\[::1?\]|(.+\.)?localhost)$/.test(hostname);
}

const PRIVATE_HOSTS = [
  // Private and link-local IPv4 addresses (RFC 1918, RFC 3927).
  /^(10|172\.(1[6-9]|2\d|3[01])|192\.168|169\.254)\.[\d.]+$/,
  // 100.64.0.0/10, which VPNs such as Tailscale use (RFC 6598).
  /^100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7])\.[\d.]+$/,
  // Unique local and link-local IPv6 addresses (RFC 4193, RFC 4291).
  /^\[f([cd][\da-f]|e[89ab])[\da-f]:/,
  // Names from multicast DNS and from home routers.
  /\.(local|lan|internal|home\.arpa|fritz\.box)$/,
];

/** Returns true for a host that only works inside a private network. */
export function isPrivateNetwork(hostname: string): boolean {
  return PRIVATE_HOSTS.some((pattern) => pattern.test(hostname));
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
