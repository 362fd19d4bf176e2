import type { Token } from "../api/types";
import { formatRelativeTime } from "../format";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().devices.lastUse;

/** Describes when a token was last used, and by which client. */
export function lastUse({ last_used }: Pick<Token, "last_used">): string {
  return last_used ? texts().used(formatRelativeTime(last_used.time), last_used.client) : texts().never;
}
