// The commands on a folder's files, shared by menus, buttons and keyboard shortcuts.

import type { Entry } from "../api/types";
import { basePath } from "../router";
import { api, contentUrl } from "../api/client";
import { findProject } from "../layout/projects";
import { openDialog } from "../components/dialog";
import type { Command } from "../components/menu";
import { attempt } from "../components/toasts";
import { isStarred, toggleStar } from "../starred/stars";
import { choose, shownFolder } from "../uploads/add";
import { coreTexts } from "../i18n";
import { moveOrCopy, remove } from "./changes";
import type { Folder, FolderParams } from "./folder";
import { isPicture } from "./kinds";
import { NewFolderDialog } from "./new-folder";
import { nameOf, parentOf, projectOf } from "./paths";
import type { Selection } from "./selection";

const texts = () => coreTexts().files.commands;

const newText = () => import("../documents/new-text");
const sendDialog = () => import("../sharing/send-dialog");
const shareDialog = () => import("../sharing/share-dialog");

interface CommandContext {
  folder: Folder;
  selection: Selection;
  canWrite: () => boolean;
  open: (entry: Entry) => void;
  rename: (entry: Entry) => void;
  /** Shows the details of the active entry. Absent if the page has no details pane. */
  showDetails?: () => void;
  /** Replaces the way that members download entries. */
  download?: typeof download;
}

export type Commands = ReturnType<typeof createCommands>;

export function createCommands(context: CommandContext) {
  const { folder, selection } = context;
  const project = () => folder.params().project;

  /** Returns the selection, or just `entry` if it is not selected. */
  const targets = (entry?: Entry) => (entry && !selection.has(entry.id) ? [entry] : selection.entries());

  /** A folder that the server shows in place is read-only, but its editors can still share it. */
  function canShare(entry: Entry | FolderParams = folder.params()) {
    const found = findProject(projectOf(entry, project()));
    return context.canWrite() || (!!found?.in_place && found.role !== "viewer" && !folder.params().at);
  }

  /** Several photos can be shared as copies, by a user who could also share each of them. */
  function canSharePhotos() {
    const isShareable = (entry: Entry) =>
      isPicture(entry) && (findProject(projectOf(entry, project()))?.role ?? "viewer") !== "viewer";
    return selection.selected().size > 1 && !folder.params().at && selection.entries().every(isShareable);
  }

  /** Stars are private, so every member can set them. Guests have no projects. */
  const canStar = (entry: Entry) => !!findProject(projectOf(entry, project())) && !folder.params().at;

  const run = {
    addFiles: () => shownFolder() && choose(shownFolder()!, "files"),
    newFolder: () => openDialog((close) => <NewFolderDialog folder={folder.params()} onClose={close} />),
    newText: () => attempt(async () => (await newText()).openNewTextDialog(texts().newText, folder.params())),
    remove(entry?: Entry) {
      const entries = targets(entry);
      selection.clear();
      if (entries.length > 0) attempt(() => remove(project(), entries));
    },
    moveOrCopy(op: "rename" | "copy", entry?: Entry) {
      const entries = targets(entry);
      if (entries.length === 0) return;
      const [title, button] =
        op === "copy" ? [texts().copying, texts().copyHere] : [texts().moving, texts().moveHere];
      const sources = entries.map((item) => ({ project: projectOf(item, project()), path: item.path }));
      attempt(async () => {
        const { FolderPicker } = await import("./folder-picker");
        openDialog((close) => (
          <FolderPicker
            title={title(texts().what(entries.length, entries[0]!.name))}
            confirmLabel={button}
            start={{ ...sources[0]!, path: parentOf(sources[0]!.path) }}
            moved={op === "rename" ? sources : undefined}
            onClose={close}
            onChoose={(target) => {
              selection.clear();
              attempt(() => moveOrCopy(op, project(), entries, target));
            }}
          />
        ));
      });
    },
    /** Shares an entry, or by default the current folder. */
    share(entry: Entry | FolderParams = folder.params()) {
      const projectId = projectOf(entry, project());
      if (!projectId) return;
      const name = nameOf(entry.path) || findProject(projectId)!.name;
      const isFolder = !("type" in entry) || entry.type === "folder";
      const shareTarget = { project: projectId, path: entry.path, name, isFolder };
      attempt(async () => (await shareDialog()).openShareDialog(shareTarget));
    },
    /** Shares the selected photos, or else the first selected entry or the current folder. */
    shareSelection() {
      const entries = selection.entries();
      if (canSharePhotos())
        attempt(async () => (await import("../photos/share")).sharePhotos(project(), entries));
      else if (canShare(entries[0])) run.share(entries[0]);
    },
    send(entry: Entry) {
      attempt(async () => (await sendDialog()).openSendDialog(projectOf(entry, project()), entry));
    },
    openHistory() {
      const { project, path } = folder.params();
      if (project && !findProject(project)?.in_place)
        attempt(async () => (await import("../history/moments")).openHistory(project, path));
    },
    star(entry: Entry) {
      attempt(() => toggleStar(projectOf(entry, project()), entry));
    },
    download(entry?: Entry) {
      const entries = targets(entry);
      const projectFor = (item: Entry) => projectOf(item, project());
      for (const from of new Set(entries.map(projectFor))) {
        const group = entries.filter((item) => projectFor(item) === from);
        attempt(() => (context.download ?? download)(from, group));
      }
    },
  };

  /** Returns the commands for an entry, or for the whole selection if the entry is selected. */
  function forEntry(entry: Entry): Command[] {
    const isSingle = targets(entry).length === 1;
    const star = isStarred(projectOf(entry, project()), entry) ? texts().unstar : texts().star;
    // Files only: a one-time link to a folder would let the recipient open just one file in it.
    const send: Command = { name: texts().send, icon: "send", run: () => run.send(entry) };
    const shareCommands: Command[] = [
      { name: texts().share, icon: "people", key: "S", run: () => run.share(entry) },
      ...(entry.type === "file" ? [send] : []),
    ];
    const toggle: Command = { name: star, icon: "star", run: () => run.star(entry) };
    const copy: Command = { name: texts().copy, icon: "copy", run: () => run.moveOrCopy("copy", entry) };
    const writeCommands: Command[] = [
      { name: texts().rename, icon: "pencil", key: "F2", run: () => context.rename(entry) },
      { name: texts().move, icon: "move", key: "M", run: () => run.moveOrCopy("rename", entry) },
      copy,
      { name: texts().remove, icon: "trash", key: "Del", isDangerous: true, run: () => run.remove(entry) },
    ];
    const readCommands: Command[] = [
      { name: texts().open, icon: "right", key: "↵", run: () => context.open(entry) },
      { name: texts().download, icon: "download", run: () => run.download(entry) },
    ];
    if (isSingle && context.showDetails && entry.type === "file")
      readCommands.push({ name: texts().details, icon: "details", key: "I", run: context.showDetails });
    const available = [...readCommands];
    if (isSingle && canShare(entry)) available.push(...shareCommands);
    if (!isSingle && canSharePhotos()) available.push({ ...shareCommands[0]!, run: run.shareSelection });
    if (isSingle && canStar(entry)) available.push(toggle);
    if (canShare(entry)) available.push(...(context.canWrite() ? writeCommands : [copy]));
    return isSingle
      ? available
      : available.filter(({ name }) => name !== texts().open && name !== texts().rename);
  }

  /** Returns the commands in the *Add* menu. */
  const addCommands = (): Command[] => [
    { name: texts().addFiles, icon: "upload", key: "U", run: run.addFiles },
    { name: texts().addFolder, icon: "upload", run: () => choose(shownFolder()!, "folder") },
    { name: texts().newFolder, icon: "folder", key: "N", run: run.newFolder },
    { name: texts().newText, icon: "document", run: run.newText },
  ];

  return {
    ...run,
    forEntry,
    addCommands,
    canShare,
    canSharePhotos,
    canStar,
    canWrite: context.canWrite,
    rename: context.rename,
  };
}

/** Downloads a single file directly, and folders or multiple files as a zip archive. */
async function download(project: string, entries: Entry[]) {
  const [only, ...others] = entries;
  const link = document.createElement("a");
  // The server supplies the file name.
  link.download = "";
  if (others.length === 0) {
    link.href = contentUrl(project, only!.path, only!.type === "folder" ? { zip: true } : {});
  } else {
    const body = { paths: entries.map((entry) => entry.path) };
    const archive = await api.post("/api/projects/{project}/archives", { params: { project }, body });
    link.href = basePath + archive.address;
  }
  link.click();
}
