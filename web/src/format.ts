// Numbers, sizes and times as people write them.

import { createSignal } from "solid-js";
import { language, words } from "./words";

const texts = words({
  en: { now: "just now", yesterday: "yesterday", today: "today" },
  de: { now: "gerade eben", yesterday: "gestern", today: "heute" },
});

const lengths = words({
  en: { second: "s", minute: "min", hour: "h", day: "day", days: "days" },
  de: { second: "s", minute: "min", hour: "h", day: "Tag", days: "Tage" },
});

const units = ["B", "KB", "MB", "GB", "TB", "PB"];
const minute = 60_000;

// Moves once a minute, so that “just now” does not stay.
const [now, setNow] = createSignal(Date.now());
setInterval(() => setNow(Date.now()), minute);

/** The browser may know more than the language, such as whether noon is 12:00 or 12 PM. */
function locale(): string {
  return navigator.languages.find((known) => known.startsWith(language())) ?? language();
}

const formats = new Map<string, Intl.NumberFormat | Intl.DateTimeFormat>();

/** Returns a format that is made once: `toLocaleString` makes one for each call, and a row has several. */
function format<Options, Format extends Intl.NumberFormat | Intl.DateTimeFormat>(
  kind: new (locale: string, options: Options) => Format,
  options: NoInfer<Options>,
): Format {
  const key = locale() + JSON.stringify(options);
  if (!formats.has(key)) formats.set(key, new kind(locale(), options));
  return formats.get(key) as Format;
}

/** Returns a number with separators, such as `1,204`. */
export function number(value: number): string {
  return format(Intl.NumberFormat, {}).format(value);
}

/** Returns a size such as `2.1 MB`, in powers of 1,000. */
export function size(bytes: number): string {
  let unit = 0;
  while (bytes >= 999.5 && unit < units.length - 1) {
    bytes /= 1000;
    unit += 1;
  }
  const digits = unit > 0 && bytes < 9.95 ? 1 : 0;
  const text = format(Intl.NumberFormat, { maximumFractionDigits: digits }).format(bytes);
  return `${text} ${units[unit]}`;
}

/** Returns how long something takes, such as `1 min 40 s` or `2 days`. */
export function duration(seconds: number): string {
  const { second, minute, hour, day, days } = lengths();
  const whole = Math.max(1, Math.round(seconds));
  const parts = (large: number, unit: string, small: number, part: string) =>
    `${number(large)} ${unit}${small ? ` ${small} ${part}` : ""}`;
  if (whole < 60) return `${whole} ${second}`;
  if (whole < 3600) return parts(Math.floor(whole / 60), minute, whole % 60, second);
  if (whole < 86_400) return parts(Math.floor(whole / 3600), hour, Math.floor((whole % 3600) / 60), minute);
  const count = Math.round(whole / 86_400);
  return `${number(count)} ${count === 1 ? day : days}`;
}

/** Returns a short time: that of today, a word for yesterday, or the day. */
export function when(time: string): string {
  const at = new Date(time);
  const age = Math.max(now(), Date.now()) - at.getTime();
  if (age >= 0 && age < minute) return texts().now;
  const days = daysAgo(at);
  if (days === 0) return clock(at);
  if (days === 1) return texts().yesterday;
  return day(at);
}

/** Returns a day and a time, such as `15 Dec, 09:12`. */
export function moment(time: string): string {
  const at = new Date(time);
  const days = daysAgo(at);
  const name = days === 0 ? texts().today : days === 1 ? texts().yesterday : day(at);
  return `${name}, ${clock(at)}`;
}

/** Returns a day and a time in full, such as `Tuesday 15 December, 14:02`. */
export function fullMoment(time: string): string {
  const at = new Date(time);
  const day = at.toLocaleDateString(locale(), { weekday: "long", day: "numeric", month: "long" });
  return `${day}, ${clock(at)}`;
}

/** Returns a day and a time for the name of a file, such as `2026-12-15 14.02`. */
export function nameMoment(time: string): string {
  const at = new Date(time);
  const local = new Date(at.getTime() - at.getTimezoneOffset() * minute).toISOString();
  return local.slice(0, 16).replace("T", " ").replace(":", ".");
}

/** Returns a day, such as `15 Dec`. */
export function date(time: string): string {
  return day(new Date(time));
}

/** Returns a day to come, such as `in 30 days, 21 Jan`. */
export function until(time: string): string {
  const days = -daysAgo(new Date(time));
  const distance = new Intl.RelativeTimeFormat(language(), { numeric: "auto" }).format(days, "day");
  return `${distance}, ${date(time)}`;
}

/** Returns the whole time, for a tooltip. */
export function exactly(time: string): string {
  return new Date(time).toLocaleString(locale(), { dateStyle: "full", timeStyle: "medium" });
}

function daysAgo(at: Date): number {
  const midnight = (time: Date) => new Date(time.getFullYear(), time.getMonth(), time.getDate()).getTime();
  return Math.round((midnight(new Date()) - midnight(at)) / (24 * 60 * minute));
}

function clock(at: Date): string {
  return format(Intl.DateTimeFormat, { hour: "2-digit", minute: "2-digit" }).format(at);
}

function day(at: Date): string {
  const isThisYear = at.getFullYear() === new Date().getFullYear();
  const year = isThisYear ? undefined : "numeric";
  return format(Intl.DateTimeFormat, { day: "numeric", month: "short", year }).format(at);
}
