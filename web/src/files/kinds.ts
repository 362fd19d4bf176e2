// What a file is, for its icon and for how it opens.

import type { Entry } from "../api/types";
import type { IconName } from "../parts/icon";

export type FileKind =
  "folder" | "image" | "video" | "audio" | "pdf" | "sheet" | "text" | "code" | "archive" | "other";

const icons: Record<FileKind, IconName> = {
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

const archives = /zip|tar|compressed|gzip|rar|7z|bzip|xz/;
const sheets = /spreadsheet|excel|csv/;
const code = /[/+-](javascript|json|xml|sh|python|rust|toml|yaml|css|html)$/;

export function kindOf(entry: Pick<Entry, "type" | "mime_type">): FileKind {
  const type = entry.mime_type ?? "";
  if (entry.type === "folder") return "folder";
  if (/^(image|video|audio)\//.test(type)) return type.slice(0, 5) as FileKind;
  if (type === "application/pdf") return "pdf";
  if (sheets.test(type)) return "sheet";
  if (archives.test(type)) return "archive";
  if (code.test(type)) return "code";
  if (type.startsWith("text/") || /document|msword/.test(type)) return "text";
  return "other";
}

export function iconOf(entry: Pick<Entry, "type" | "mime_type">): { name: IconName; class: string } {
  const kind = kindOf(entry);
  return { name: icons[kind], class: `kind-${kind}` };
}
