// Describes audit log events. Each description completes a sentence that starts with the user's name.

import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().admin.events;

/** Returns the description of an event about `subject`, or its raw name if this app does not know it. */
export function eventName(event: string, subject: string): string {
  const names: Record<string, string | ((subject: string) => string)> = texts();
  const name = names[event] ?? event;
  return typeof name === "string" ? name : name(subject);
}
