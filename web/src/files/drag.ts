// Drags files onto folders, in the list, in the path above it, and in the side bar. Those from outside of the
// page are only aimed here: `uploads/drop-zone.tsx` takes them.

import { createSignal } from "solid-js";
import type { Entry } from "../api/types";
import { projectCalled } from "../frame/projects";
import { attempt } from "../parts/messages";
import { hasFiles } from "../uploads/add";
import { place, type Target } from "./changes";
import { projectOf } from "./paths";

/** What is dragged belongs to this page, so it need not be written into the event. */
let dragged: { project: string; entries: Entry[] } | undefined;

/** A folder with a key: the id of an entry, or an address. */
type DropTarget = Target & { key: string };

/** The folder below the pointer. */
const [target, setTarget] = createSignal<DropTarget>();
export { setTarget, target };

export type Drag = ReturnType<typeof createDrag>;

/** Drags entries of a project. */
export function createDrag(project: () => string) {
  return {
    target: () => target()?.key,
    start(event: DragEvent, entries: Entry[]) {
      dragged = { project: project(), entries };
      event.dataTransfer!.effectAllowed = "copyMove";
      event.dataTransfer!.setData("text/plain", entries.map((entry) => entry.name).join("\n"));
    },
    /** Returns the handlers of a row, which takes files if it is a folder. */
    onto(folder: () => Entry | undefined) {
      return dropHandlers(() => {
        const entry = folder();
        return entry && { key: entry.id, project: project(), path: entry.path, name: entry.name };
      });
    },
  };
}

/** Returns the handlers of an element onto which files can be dropped. */
export function dropHandlers(folder: () => DropTarget | undefined) {
  const accepts = () => {
    const to = writable(folder());
    return to && dragged && !dragged.entries.some((entry) => entry.id === to.key) ? to : undefined;
  };
  return {
    onDragOver(event: DragEvent) {
      if (hasFiles(event)) return void setTarget(writable(folder()));
      const to = accepts();
      if (!to) return;
      event.preventDefault();
      event.stopPropagation();
      event.dataTransfer!.dropEffect = copies(event) ? "copy" : "move";
      setTarget(to);
    },
    onDragLeave: () => setTarget(undefined),
    onDrop(event: DragEvent) {
      const to = accepts();
      if (!to) return;
      event.preventDefault();
      event.stopPropagation();
      const { project, entries } = dragged!;
      const op = copies(event) ? "copy" : "rename";
      attempt(() => place(op, project, entries, to));
    },
  };
}

/** What the user may not take out of its project is copied. */
function copies(event: DragEvent): boolean {
  const stays = (entry: Entry) => projectCalled(projectOf(entry, dragged!.project))?.role === "viewer";
  return event.ctrlKey || event.altKey || dragged!.entries.some(stays);
}

function writable(folder: DropTarget | undefined): DropTarget | undefined {
  return folder && projectCalled(folder.project)?.role !== "viewer" ? folder : undefined;
}

addEventListener("dragend", () => {
  dragged = undefined;
  setTarget(undefined);
});
