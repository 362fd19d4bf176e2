// The state of the link that a guest has open. A guest gets no events, so the page asks again whenever the link
// may have ended or gained a password.

import { createSignal } from "solid-js";
import { api, type Problem } from "../api/client";
import { forgetLink } from "../session/lost-access";
import { token, type GuestLink } from "./layout";

// An unchanged link must not make the preview load again, which may have caused the check.
const [link, setLink] = createSignal<GuestLink | undefined>(undefined, {
  equals: (a, b) => JSON.stringify(a) === JSON.stringify(b),
});
/** Why the link cannot be shown. */
const [problem, setProblem] = createSignal<Problem>();
export { link, problem };

/** Returns false if the link does not work. Throws if an open page fails for another reason, and so can stay. */
export async function loadLink(): Promise<boolean> {
  try {
    setLink(await api.get("/api/guest/{token}", { params: { token: token() }, skipLoginPrompt: true }));
    setProblem(undefined);
  } catch (error) {
    const hasEnded = [401, 404].includes((error as Problem).status);
    if (link() && !problem() && !hasEnded) throw error;
    setProblem(error as Problem);
    if (problem()?.status === 404) forgetLink(token());
  }
  return !problem();
}

/** Checks the link before a download, because the browser does not tell the page when a download fails. */
export async function download(url: string, name = "") {
  if (await loadLink()) Object.assign(document.createElement("a"), { href: url, download: name }).click();
}
