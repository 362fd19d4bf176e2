// A Trusted Types policy that allows Solid's HTML templates and the app's own workers. The server's content
// security policy blocks every other way of turning text into code. This must run before any component. See
// "default policy" in W3C Trusted Types.

import { pageUrl } from "./router";

interface TrustedTypes {
  createPolicy(name: string, rules: Record<string, (text: string) => string | null>): unknown;
}

export function installTrustedTypesPolicy() {
  const appFilesUrl = import.meta.env.DEV ? location.origin : import.meta.url.replace(/[^/]*$/, "");
  const types = (window as { trustedTypes?: TrustedTypes }).trustedTypes;
  /**
   * Returns true for one of the app's files. Checking the origin is not enough, because user files share it.
   */
  const isAppFile = (url: string) => new URL(url, location.href).href.startsWith(appFilesUrl);
  types?.createPolicy("default", {
    createHTML: (html) => html,
    createScriptURL: (url) => (isAppFile(url) || url === pageUrl("service-worker.js") ? url : null),
  });
}
