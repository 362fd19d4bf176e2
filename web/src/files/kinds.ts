// Classifies files, to choose their icon and how to open them.

import type { Entry } from "../api/types";
import type { IconName } from "../components/icon";

export type FileKind =
  "folder" | "image" | "video" | "audio" | "pdf" | "sheet" | "text" | "code" | "archive" | "other";

const ICONS: Record<FileKind, IconName> = {
  folder: "folder",
  image: "image",
  video: "video",
  audio: "audio",
  pdf: "pdf",
  sheet: "sheet",
  text: "document",
  code: "document",
  archive: "zip",
  other: "file",
};

const ARCHIVE_TYPES = /zip|tar|compressed|gzip|rar|7z|bzip|xz/;
const SHEET_TYPES = /spreadsheet|excel|csv/;
const CODE_TYPES = /[/+-](javascript|json|xml|sh|python|rust|toml|yaml|css|html)$/;

export function kindOf(entry: Pick<Entry, "type" | "mime_type">): FileKind {
  const type = entry.mime_type ?? "";
  if (entry.type === "folder") return "folder";
  if (/^(image|video|audio)\//.test(type)) return type.slice(0, 5) as FileKind;
  if (type === "application/pdf") return "pdf";
  if (SHEET_TYPES.test(type)) return "sheet";
  if (ARCHIVE_TYPES.test(type)) return "archive";
  if (CODE_TYPES.test(type)) return "code";
  if (type.startsWith("text/") || /document|msword/.test(type)) return "text";
  return "other";
}

export function iconOf(entry: Pick<Entry, "type" | "mime_type">): { name: IconName; class: string } {
  const kind = kindOf(entry);
  return { name: ICONS[kind], class: `kind-${kind}` };
}

/** Returns true for images and videos. */
export function isPicture(entry: Entry): boolean {
  return ["image", "video"].includes(kindOf(entry));
}

/** Returns the date by which galleries sort an entry. A date without a time zone is read as local time. */
export function dateOf(entry: Entry): string {
  return entry.media?.taken_at ?? entry.modified_at;
}
