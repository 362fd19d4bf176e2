import { language } from "../i18n";

/** The server's names for the days. */
export const WEEKDAYS = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/** Returns the localized name of a day. */
export function weekdayName(day: string, length: "long" | "short" = "long"): string {
  // January 1, 2024 was a Monday.
  const date = new Date(2024, 0, 1 + WEEKDAYS.indexOf(day));
  return date.toLocaleDateString(language(), { weekday: length });
}
