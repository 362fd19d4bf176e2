// Drag and drop onto folders in the list, the breadcrumbs and the sidebar. For files from outside the page,
// this only tracks the target, and `uploads/drop-zone.tsx` handles the drop.

import { createSignal } from "solid-js";
import { isGuest } from "../router";
import type { Entry } from "../api/types";
import { findProject, isWritable } from "../layout/projects";
import { attempt } from "../components/toasts";
import { hasFiles } from "../uploads/add";
import type { Target } from "./apply-changes";
import { moveOrCopy } from "./changes";
import { projectOf } from "./paths";

/** The dragged entries come from this page, so they need not be serialized into the event. */
let dragged: { project: string; entries: Entry[] } | undefined;

/** A folder with a key that identifies it: an entry ID, a project ID or a path. */
type DropTarget = Target & { key: string };

/** The folder under the pointer. */
const [dropTarget, setDropTarget] = createSignal<DropTarget>();
export { setDropTarget, dropTarget };

export type Drag = ReturnType<typeof createDrag>;

/** Creates the drag handlers for a list of a project's entries. */
export function createDrag(project: () => string) {
  return {
    targetKey: () => dropTarget()?.key,
    start(event: DragEvent, entries: Entry[]) {
      dragged = { project: project(), entries };
      event.dataTransfer!.effectAllowed = "copyMove";
      event.dataTransfer!.setData("text/plain", entries.map((entry) => entry.name).join("\n"));
    },
    /** Returns the handlers for a row, which accepts drops if it is a folder. */
    rowHandlers(folder: () => Entry | undefined) {
      return dropHandlers(() => {
        const entry = folder();
        return entry && { key: entry.id, project: project(), path: entry.path, name: entry.name };
      });
    },
  };
}

/** Returns the event handlers for a drop target. */
export function dropHandlers(folder: () => DropTarget | undefined) {
  const acceptedTarget = () => {
    const to = ifWritable(folder());
    return to && dragged && !dragged.entries.some((entry) => entry.id === to.key) ? to : undefined;
  };
  return {
    onDragOver(event: DragEvent) {
      if (hasFiles(event)) return void setDropTarget(ifWritable(folder()));
      const to = acceptedTarget();
      if (!to) return;
      event.preventDefault();
      event.stopPropagation();
      event.dataTransfer!.dropEffect = shouldCopy(event) ? "copy" : "move";
      setDropTarget(to);
    },
    onDragLeave: () => setDropTarget(undefined),
    onDrop(event: DragEvent) {
      const to = acceptedTarget();
      if (!to) return;
      event.preventDefault();
      event.stopPropagation();
      const { project, entries } = dragged!;
      const op = shouldCopy(event) ? "copy" : "rename";
      attempt(() => moveOrCopy(op, project, entries, to));
    },
  };
}

/** A drag copies if a modifier key is held, or if the user may not remove an entry from its project. */
function shouldCopy(event: DragEvent): boolean {
  const isReadOnly = (entry: Entry) => !isWritable(findProject(projectOf(entry, dragged!.project)));
  return event.ctrlKey || event.altKey || dragged!.entries.some(isReadOnly);
}

function ifWritable(folder: DropTarget | undefined): DropTarget | undefined {
  return folder && !isGuest() && isWritable(findProject(folder.project)) ? folder : undefined;
}

/** Resets the drag state whenever a drag ends, even if it was canceled. */
export function trackDragEnd() {
  addEventListener("dragend", () => {
    dragged = undefined;
    setDropTarget(undefined);
  });
}
