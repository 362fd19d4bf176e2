// Accepts files and folders that the user drops, pastes or picks. The upload queue is loaded on demand.

import { createSignal } from "solid-js";
import type { Target } from "../files/apply-changes";
import { attempt } from "../components/toasts";
import type { Source } from "./walk";

type PickerKind = "files" | "folder" | "photos";

/** The folder that the current page uploads to, if the user may write to it. */
const [shownFolder, setShownFolder] = createSignal<Target>();
export { setShownFolder, shownFolder };

/** Chromium's extension of dropped items. Source: WICG File System Access, drag and drop. */
interface ItemWithHandle {
  getAsFileSystemHandle?: () => Promise<FileSystemHandle | null>;
}

/** Returns true if the drag carries files from outside the page. */
export function hasFiles(event: DragEvent): boolean {
  return event.dataTransfer?.types.includes("Files") ?? false;
}

/** Uploads dropped or pasted items. Must be called synchronously from the event handler. */
export function addFrom(transfer: DataTransfer, target: Target) {
  const source = sourceOf(transfer);
  // Over plain HTTP, Chromium crashes a page that requests a handle.
  const pendingHandles = [...(isSecureContext ? transfer.items : [])].map((item) =>
    (item as ItemWithHandle).getAsFileSystemHandle?.().catch(() => null),
  );
  attempt(async () => {
    const handles = (await Promise.all(pendingHandles)).filter((handle) => handle != null);
    await add({ ...source, handles }, target);
  });
}

/** Returns the dropped or pasted items. Must be called synchronously from the event handler. */
export function sourceOf(transfer: DataTransfer): Source {
  const entries = [...transfer.items]
    .map((item) => item.webkitGetAsEntry())
    .filter((entry) => entry !== null);
  return { files: entries.length > 0 ? [] : [...transfer.files], entries, handles: [] };
}

/** Opens a file or folder picker, and uploads the selection. */
export function choose(target: Target, kind: PickerKind) {
  chooseSource(kind, (source) => attempt(() => add(source, target)));
}

/** Opens a file or folder picker. */
export function chooseSource(kind: PickerKind, onChosen: (source: Source) => void) {
  const input = document.createElement("input");
  input.type = "file";
  input.multiple = true;
  input.webkitdirectory = kind === "folder";
  if (kind === "photos") input.accept = "image/*,video/*";
  input.onchange = () => onChosen({ files: [...(input.files ?? [])], entries: [], handles: [] });
  input.click();
}

/** Uploads files and folders into `target`. */
export async function add(source: Source, target: Target) {
  const { uploadQueue } = await import("./instance");
  await uploadQueue().add(source, target);
}
