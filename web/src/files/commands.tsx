// What can be done with the files of a folder, for its menus, its buttons and its keys.

import type { Entry } from "../api/types";
import { base } from "../address";
import { call, contentAddress, ofProject } from "../api/call";
import { number } from "../format";
import { projectCalled } from "../frame/projects";
import { openDialog } from "../parts/dialog";
import type { Command } from "../parts/menu";
import { attempt } from "../parts/messages";
import { isStarred, toggleStar } from "../starred/stars";
import { choose, shownFolder } from "../uploads/add";
import { words } from "../words";
import { place, remove } from "./changes";
import type { Folder, FolderAddress } from "./folder";
import { FolderPicker } from "./folder-picker";
import { NewFolder } from "./new-folder";
import { nameOf, parentOf, projectOf } from "./paths";
import type { Selection } from "./selection";

const texts = words({
  en: {
    open: "Open",
    download: "Download",
    details: "Details and versions",
    rename: "Rename",
    move: "Move to …",
    copy: "Copy to …",
    remove: "Delete",
    share: "Share …",
    send: "Send …",
    star: "Add star",
    unstar: "Remove star",
    newFolder: "New folder",
    newText: "New text file",
    addFiles: "Add files",
    addFolder: "Add a whole folder",
    moving: (what: string) => `Move ${what} to …`,
    copying: (what: string) => `Copy ${what} to …`,
    what: (n: number, name: string) => (n === 1 ? `“${name}”` : `${number(n)} items`),
    moveHere: "Move here",
    copyHere: "Copy here",
  },
  de: {
    open: "Öffnen",
    download: "Herunterladen",
    details: "Details und Versionen",
    rename: "Umbenennen",
    move: "Verschieben nach …",
    copy: "Kopieren nach …",
    remove: "Löschen",
    share: "Teilen …",
    send: "Senden …",
    star: "Mit Stern markieren",
    unstar: "Stern entfernen",
    newFolder: "Neuer Ordner",
    newText: "Neue Textdatei",
    addFiles: "Dateien hinzufügen",
    addFolder: "Ganzen Ordner hinzufügen",
    moving: (what) => `${what} verschieben nach …`,
    copying: (what) => `${what} kopieren nach …`,
    what: (n, name) => (n === 1 ? `„${name}“` : `${number(n)} Elemente`),
    moveHere: "Hierher verschieben",
    copyHere: "Hierher kopieren",
  },
});

const newText = () => import("../documents/new-text");
const sendDialog = () => import("../sharing/send-dialog");
const shareDialog = () => import("../sharing/share-dialog");

interface Page {
  folder: Folder;
  selection: Selection;
  canWrite: () => boolean;
  open: (entry: Entry) => void;
  rename: (entry: Entry) => void;
  /** Shows the details of the active entry, if the page has room for them. */
  showDetails?: () => void;
}

export type Commands = ReturnType<typeof createCommands>;

export function createCommands(page: Page) {
  const { folder, selection } = page;
  const project = () => folder.address().project;

  /** Returns the selected entries, or only `entry` if it is not one of them. */
  const chosen = (entry?: Entry) => (entry && !selection.has(entry.id) ? [entry] : selection.entries());

  const run = {
    addFiles: () => shownFolder() && choose(shownFolder()!, "files"),
    newFolder: () => openDialog((close) => <NewFolder folder={folder.address()} onClose={close} />),
    newText: () => attempt(async () => (await newText()).askForText(texts().newText, folder.address())),
    remove(entry?: Entry) {
      const entries = chosen(entry);
      selection.none();
      if (entries.length > 0) attempt(() => remove(project(), entries));
    },
    place(op: "rename" | "copy", entry?: Entry) {
      const entries = chosen(entry);
      if (entries.length === 0) return;
      const [title, button] =
        op === "copy" ? [texts().copying, texts().copyHere] : [texts().moving, texts().moveHere];
      const places = entries.map((one) => ({ project: projectOf(one, project()), path: one.path }));
      openDialog((close) => (
        <FolderPicker
          title={title(texts().what(entries.length, entries[0]!.name))}
          button={button}
          start={{ ...places[0]!, path: parentOf(places[0]!.path) }}
          moved={op === "rename" ? places : undefined}
          onClose={close}
          onChoose={(target) => {
            selection.none();
            attempt(() => place(op, project(), entries, target));
          }}
        />
      ));
    },
    /** Shares an entry, or the folder. */
    share(entry: Entry | FolderAddress = folder.address()) {
      const own = projectOf(entry, project());
      if (!own) return;
      const name = nameOf(entry.path) || projectCalled(own)!.name;
      const isFolder = !("type" in entry) || entry.type === "folder";
      const shared = { project: own, path: entry.path, name, isFolder };
      attempt(async () => (await shareDialog()).openShareDialog(shared));
    },
    send(entry: Entry) {
      attempt(async () => (await sendDialog()).openSendDialog(projectOf(entry, project()), entry));
    },
    lookBack() {
      const { project, path } = folder.address();
      if (project) attempt(async () => (await import("../past/moments")).lookBack(project, path));
    },
    star(entry: Entry) {
      attempt(() => toggleStar(projectOf(entry, project()), entry));
    },
    download(entry?: Entry) {
      const entries = chosen(entry);
      const own = (one: Entry) => projectOf(one, project());
      for (const from of new Set(entries.map(own))) {
        const these = entries.filter((one) => own(one) === from);
        attempt(() => download(from, these));
      }
    },
  };

  /** Returns the commands for an entry, or for the selection if it is part of that. */
  function of(entry: Entry): Command[] {
    const isOne = chosen(entry).length === 1;
    const star = isStarred(projectOf(entry, project()), entry) ? texts().unstar : texts().star;
    // A link for one download would let the recipient of a folder open only one of its files.
    const send: Command = { name: texts().send, icon: "send", run: () => run.send(entry) };
    const ofOne: Command[] = [
      { name: texts().share, icon: "people", key: "S", run: () => run.share(entry) },
      ...(entry.type === "file" ? [send] : []),
      { name: star, icon: "star", run: () => run.star(entry) },
    ];
    const changes: Command[] = [
      ...(isOne ? ofOne : []),
      { name: texts().rename, icon: "pencil", key: "F2", run: () => page.rename(entry) },
      { name: texts().move, icon: "move", key: "M", run: () => run.place("rename", entry) },
      { name: texts().copy, icon: "copy", run: () => run.place("copy", entry) },
      { name: texts().remove, icon: "trash", key: "Del", isDangerous: true, run: () => run.remove(entry) },
    ];
    const reads: Command[] = [
      { name: texts().open, icon: "right", key: "↵", run: () => page.open(entry) },
      { name: texts().download, icon: "download", run: () => run.download(entry) },
    ];
    if (isOne && page.showDetails && entry.type === "file")
      reads.push({ name: texts().details, icon: "details", key: "I", run: page.showDetails });
    const possible = page.canWrite() ? [...reads, ...changes] : reads;
    return isOne ? possible : possible.filter(({ name }) => name !== texts().open && name !== texts().rename);
  }

  /** Returns what *Add* offers. */
  const additions = (): Command[] => [
    { name: texts().addFiles, icon: "upload", key: "U", run: run.addFiles },
    { name: texts().addFolder, icon: "upload", run: () => choose(shownFolder()!, "folder") },
    { name: texts().newFolder, icon: "folder", key: "N", run: run.newFolder },
    { name: texts().newText, icon: "document", run: run.newText },
  ];

  return { ...run, of, additions, canWrite: page.canWrite, rename: page.rename };
}

/** Downloads a file, or a zip archive of folders and of several files. */
async function download(project: string, entries: Entry[]) {
  const [only, ...others] = entries;
  const link = document.createElement("a");
  // The server says what the file is called.
  link.download = "";
  if (others.length === 0) {
    link.href = contentAddress(project, only!.path, only!.type === "folder" ? { zip: true } : {});
  } else {
    const body = { paths: entries.map((entry) => entry.path) };
    const archive = await call<{ address: string }>("POST", ofProject(project, "archives"), { body });
    link.href = base + archive.address;
  }
  link.click();
}
