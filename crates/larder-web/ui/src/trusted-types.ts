// Allows the templates of Solid, which writes them as HTML, and the service worker. The content policy of
// the server forbids everything else that could turn text into code. This must run before any component.
// Source: W3C Trusted Types, default policies.

import { to } from "./address";

interface TrustedTypes {
  createPolicy(name: string, rules: Record<string, (text: string) => string | null>): unknown;
}

const types = (window as { trustedTypes?: TrustedTypes }).trustedTypes;
types?.createPolicy("default", {
  createHTML: (html) => html,
  createScriptURL: (url) => (url === to("service-worker.js") ? url : null),
});
