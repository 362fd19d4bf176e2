// Formats numbers, sizes and times for the user's locale.

import { createSignal } from "solid-js";
import { language, coreTexts } from "./i18n";
import { cachedFormatter, day, formatDate, formatNumber, formatSize, locale } from "./i18n/locale";

export { formatDate, formatNumber, formatSize, locale };

const texts = () => coreTexts().format.relative;

const unitNames = () => coreTexts().format.units;

const minute = 60_000;

// Ticks once a minute, so that “just now” does not go stale.
const [now, setNow] = createSignal(Date.now());

export function startClock() {
  setInterval(() => setNow(Date.now()), minute);
}

/** Returns a duration such as `1 min 40 s` or `2 days`. */
export function formatDuration(seconds: number): string {
  const { second, minute, hour, day, days } = unitNames();
  const total = Math.max(1, Math.round(seconds));
  const parts = (large: number, unit: string, small: number, part: string) =>
    `${formatNumber(large)} ${unit}${small ? ` ${small} ${part}` : ""}`;
  if (total < 60) return `${total} ${second}`;
  if (total < 3600) return parts(Math.floor(total / 60), minute, total % 60, second);
  if (total < 86_400) return parts(Math.floor(total / 3600), hour, Math.floor((total % 3600) / 60), minute);
  const count = Math.round(total / 86_400);
  return `${formatNumber(count)} ${count === 1 ? day : days}`;
}

/** Returns a short timestamp: “just now”, the time if it is today, “yesterday”, or the date. */
export function formatRelativeTime(time: string): string {
  const at = new Date(time);
  const age = Math.max(now(), Date.now()) - at.getTime();
  if (age >= 0 && age < minute) return texts().now;
  const days = daysAgo(at);
  if (days === 0) return formatClock(at);
  if (days === 1) return texts().yesterday;
  return day(at);
}

/** Returns a date and time, such as `15 Dec, 09:12`. */
export function formatDateTime(time: string, second?: "2-digit"): string {
  const at = new Date(time);
  const days = daysAgo(at);
  const name = days === 0 ? texts().today : days === 1 ? texts().yesterday : day(at);
  return `${name}, ${formatClock(at, second)}`;
}

/** Returns a long date and time, such as `Tuesday 15 December, 14:02`. */
export function formatLongDateTime(time: string): string {
  const at = new Date(time);
  const day = at.toLocaleDateString(locale(), { weekday: "long", day: "numeric", month: "long" });
  return `${day}, ${formatClock(at)}`;
}

/** Returns a date and time for use in a file name, such as `2026-12-15 14.02`. */
export function formatFilenameTime(time: string): string {
  const at = new Date(time);
  const local = new Date(at.getTime() - at.getTimezoneOffset() * minute).toISOString();
  return local.slice(0, 16).replace("T", " ").replace(":", ".");
}

/** Returns a future date, such as `in 30 days, 21 Jan`. */
export function formatFutureDate(time: string): string {
  const days = -daysAgo(new Date(time));
  const distance = new Intl.RelativeTimeFormat(language(), { numeric: "auto" }).format(days, "day");
  return `${distance}, ${formatDate(time)}`;
}

/** Returns the full date and time, for a tooltip. */
export function formatExactTime(time: string): string {
  return new Date(time).toLocaleString(locale(), { dateStyle: "full", timeStyle: "medium" });
}

function daysAgo(at: Date): number {
  const midnight = (time: Date) => new Date(time.getFullYear(), time.getMonth(), time.getDate()).getTime();
  return Math.round((midnight(new Date()) - midnight(at)) / (24 * 60 * minute));
}

function formatClock(at: Date, second?: "2-digit"): string {
  return cachedFormatter(Intl.DateTimeFormat, { hour: "2-digit", minute: "2-digit", second }).format(at);
}
