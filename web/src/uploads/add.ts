// Takes files and folders that the user drops, pastes or chooses. What sends them is loaded then.

import { createSignal } from "solid-js";
import type { Target } from "../files/changes";
import { attempt } from "../parts/messages";

/** Files and folders that have not been read yet. */
export interface Source {
  /** Chosen files. Those of a folder know their path in it. */
  files: File[];
  /** Dropped files and folders. */
  entries: FileSystemEntry[];
  /** The same, if the browser can open them again after a reload. */
  handles: FileSystemHandle[];
}

/** The folder that the page shows, if its user may add something. */
const [shownFolder, setShownFolder] = createSignal<Target>();
export { setShownFolder, shownFolder };

/** What Chromium adds to dropped items. Source: WICG File System Access, drag and drop. */
interface Reopenable {
  getAsFileSystemHandle?: () => Promise<FileSystemHandle | null>;
}

/** Returns true if files from outside of the page are dragged. */
export function hasFiles(event: DragEvent): boolean {
  return event.dataTransfer?.types.includes("Files") ?? false;
}

/** Adds what was dropped or pasted to a folder. Must be called while the event is handled. */
export function addFrom(transfer: DataTransfer, target: Target) {
  const source = sourceOf(transfer);
  // Over plain HTTP, Chromium ends the page that asks for a handle.
  const opened = [...(isSecureContext ? transfer.items : [])].map((item) =>
    (item as Reopenable).getAsFileSystemHandle?.().catch(() => null),
  );
  attempt(async () => {
    const handles = (await Promise.all(opened)).filter((handle) => handle != null);
    await add({ ...source, handles }, target);
  });
}

/** Returns what was dropped or pasted. Must be called while the event is handled. */
export function sourceOf(transfer: DataTransfer): Source {
  const entries = [...transfer.items].map((item) => item.webkitGetAsEntry()).filter((one) => one !== null);
  return { files: entries.length > 0 ? [] : [...transfer.files], entries, handles: [] };
}

/** Lets the user choose files, or a folder, and adds them. */
export function choose(target: Target, kind: "files" | "folder") {
  chooseSource(kind, (source) => attempt(() => add(source, target)));
}

/** Lets the user choose files, or a folder. */
export function chooseSource(kind: "files" | "folder", onChosen: (source: Source) => void) {
  const input = document.createElement("input");
  input.type = "file";
  input.multiple = true;
  input.webkitdirectory = kind === "folder";
  input.onchange = () => onChosen({ files: [...(input.files ?? [])], entries: [], handles: [] });
  input.click();
}

/** Adds files and folders to a folder. */
export async function add(source: Source, target: Target) {
  const { add } = await import("./queue");
  await add(source, target);
}
