// Finds drafts in this browser that did not reach the server before the page was closed.

import { basePath } from "../router";
import { me } from "../session/session";

/** The prefix of the user's draft keys. It includes the base path, because servers may share a host. */
export const draftPrefix = () => `draft/${me()?.user}${basePath}:`;

export const draftKeys = () => Object.keys(localStorage).filter((key) => key.startsWith(draftPrefix()));
