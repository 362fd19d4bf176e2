// Decides whether a folder is shown as a list or as a gallery. The URL takes precedence, then the user's last
// choice for the folder in this browser, and then the folder's contents.

import { createComputed, createMemo, createSignal, on, type Accessor } from "solid-js";
import { route, updateQuery } from "../router";
import type { Folder } from "./folder";
import { isPicture, kindOf } from "./kinds";

const STORAGE_KEY = "views";
/** The number of folders whose view is remembered. */
const MAX_REMEMBERED = 500;
/** A folder opens as a gallery if at least this many of its first entries, and this share, are pictures. */
const MIN_PICTURES = 4;
const MIN_PICTURE_SHARE = 0.75;

const readChoices = () => new Map<string, string>(JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "[]"));

/** Tracks the view of the folder that `key` identifies: a project ID or link token, a slash and a path. */
export function createFolderView(key: Accessor<string>) {
  const [detected, setDetected] = createSignal<{ key: string; isGallery: boolean }>();
  const isGallery = createMemo(() => {
    const { query } = route();
    const choice = query.get("view") ?? (query.has("sort") ? "list" : readChoices().get(key()));
    return choice ? choice === "wall" : detected()?.key === key() && detected()!.isGallery;
  });
  return {
    isGallery,
    toggle() {
      const view = isGallery() ? "list" : "wall";
      const choices = readChoices();
      choices.delete(key());
      localStorage.setItem(STORAGE_KEY, JSON.stringify([...choices.set(key(), view)].slice(-MAX_REMEMBERED)));
      updateQuery({ view }, { replace: true });
    },
    /** Examines each folder once when it opens, so that the view never changes while the user works. */
    detectPhotos(folder: Folder) {
      createComputed(
        on(folder.total, (total) => {
          if (total === undefined || detected()?.key === key()) return;
          const entries = folder.pages().get(0) ?? [];
          const pictures = entries.filter(isPicture);
          const isMostlyPictures =
            pictures.length >= Math.max(MIN_PICTURES, entries.length * MIN_PICTURE_SHARE);
          // A folder with only videos is more likely a movie collection, where names matter.
          const hasPhoto = pictures.some((entry) => kindOf(entry) === "image");
          setDetected({ key: key(), isGallery: isMostlyPictures && hasPhoto });
        }),
      );
    },
  };
}
