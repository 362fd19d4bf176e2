// Allows the templates of Solid, which writes them as HTML, and the workers of the app. The content policy
// of the server forbids everything else that could turn text into code. This must run before any component.
// Source: W3C Trusted Types, default policies.

import { to } from "./address";

interface TrustedTypes {
  createPolicy(name: string, rules: Record<string, (text: string) => string | null>): unknown;
}

const ownFiles = import.meta.env.DEV ? location.origin : import.meta.url.replace(/[^/]*$/, "");
const types = (window as { trustedTypes?: TrustedTypes }).trustedTypes;
/** Returns true for a file of the app. Files of users have addresses of this server, too. */
const isOwn = (address: string) => new URL(address, location.href).href.startsWith(ownFiles);
types?.createPolicy("default", {
  createHTML: (html) => html,
  createScriptURL: (address) => (isOwn(address) || address === to("service-worker.js") ? address : null),
});
