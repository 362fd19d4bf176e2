// The active language, and the formats that need no translated texts. The catalogs use these formats.

import { createSignal } from "solid-js";

/** A two-letter ISO 639-1 code, which is also the name of the catalog file. */
export type Language = string;

export const DEFAULT_LANGUAGE: Language = "en";

export const [language, setLanguage] = createSignal(DEFAULT_LANGUAGE);

const SIZE_UNITS = ["B", "KB", "MB", "GB", "TB", "PB"];

/**
 * Prefers the browser's regional variant of the language, which decides between 12:00 and 12 PM, for example.
 */
export function locale(): string {
  return navigator.languages.find((known) => known.startsWith(language())) ?? language();
}

const formatters = new Map<string, Intl.NumberFormat | Intl.DateTimeFormat>();

/** Returns a cached formatter. `toLocaleString` creates one per call, and every row needs several. */
export function cachedFormatter<Options, Format extends Intl.NumberFormat | Intl.DateTimeFormat>(
  Formatter: new (locale: string, options: Options) => Format,
  options: NoInfer<Options>,
): Format {
  const key = locale() + JSON.stringify(options);
  if (!formatters.has(key)) formatters.set(key, new Formatter(locale(), options));
  return formatters.get(key) as Format;
}

/** Returns a number with separators, such as `1,204`. */
export function formatNumber(value: number): string {
  return cachedFormatter(Intl.NumberFormat, {}).format(value);
}

/** Returns a size such as `2.1 MB`, in powers of 1,000. */
export function formatSize(bytes: number): string {
  let unit = 0;
  while (bytes >= 999.5 && unit < SIZE_UNITS.length - 1) {
    bytes /= 1000;
    unit += 1;
  }
  const digits = unit > 0 && bytes < 9.95 ? 1 : 0;
  const text = cachedFormatter(Intl.NumberFormat, { maximumFractionDigits: digits }).format(bytes);
  return `${text} ${SIZE_UNITS[unit]}`;
}

/** Returns a date, such as `15 Dec`. */
export function formatDate(time: string): string {
  return day(new Date(time));
}

export function day(at: Date): string {
  const isThisYear = at.getFullYear() === new Date().getFullYear();
  const year = isThisYear ? undefined : "numeric";
  return cachedFormatter(Intl.DateTimeFormat, { day: "numeric", month: "short", year }).format(at);
}
