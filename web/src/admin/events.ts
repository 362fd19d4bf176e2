// Describes audit log events. Each description completes a sentence that starts with the user's name.

import { featureTexts } from "../i18n";

const texts = () => featureTexts().admin.events;

/** Returns the description of an event, or its raw name if this app does not know it. */
export function eventName(event: string): string {
  const names: Record<string, string> = texts();
  return names[event] ?? event;
}
