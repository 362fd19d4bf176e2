// Explains why a link does not work.

import type { Link } from "../api/types";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().sharing.linkState;

export function describeInactive(link: Link): string {
  if (link.downloads === 0) return texts().usedUp;
  if (link.expires && new Date(link.expires).getTime() <= Date.now()) return texts().expired;
  return link.path == null ? texts().deleted : texts().ended;
}
