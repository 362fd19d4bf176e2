// Restores a folder's past contents, in place or as a copy next to it.

import { Show, createSignal } from "solid-js";
import { navigate, folderUrl } from "../router";
import type { Entry } from "../api/types";
import { folderName } from "../files/breadcrumbs";
import type { Selection } from "../files/selection";
import { formatFilenameTime } from "../format";
import { findProject } from "../layout/projects";
import { confirm } from "../components/confirm";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { isChanged } from "./compare";
import type { Snapshot } from "./snapshot";
import { loadMoments, momentIndex } from "./moments";
import { copySnapshot, restore } from "./restore";

/** A restore that can affect more changes than this requires confirmation. */
const MAX_CHANGES_WITHOUT_CONFIRMATION = 100;

const texts = () => featureTexts().history.restoreButtons;

/** Restores the given entries, or the whole folder. Asks for confirmation if many files are affected. */
export async function confirmAndRestore(folder: Snapshot, entries?: Entry[]) {
  const { project, path, at } = folder.params();
  const differs = (entry: Entry) => {
    const compared = folder.compared(entry)!;
    return entry.type === "folder" || compared.now?.type !== entry.type || isChanged(compared);
  };
  const paths = entries ? entries.filter(differs).map((entry) => entry.path) : [path];
  const run = async () => {
    await restore(project, path, paths, at);
    if (!entries) navigate(folderUrl(findProject(project)!.name, path));
  };
  const hasFolders = !entries || entries.some(({ type }) => type === "folder");
  const count = hasFolders ? await countChangesSince(project, path, at) : paths.length;
  if (Math.max(count, paths.length) <= MAX_CHANGES_WITHOUT_CONFIRMATION) return run();
  confirm({ title: texts().title, text: texts().summary, confirmLabel: texts().restore, run });
}

async function countChangesSince(project: string, path: string, at: string): Promise<number> {
  const { moments } = await loadMoments(project, path);
  return moments.slice(0, momentIndex(moments, at)).reduce((sum, { changes }) => sum + changes, 0);
}

async function copyAll(folder: Snapshot) {
  const { project, path, at } = folder.params();
  const entries = await folder.getRange(0, folder.total()!);
  const name = `${folderName(project, path)} ${formatFilenameTime(at)}`;
  const paths = entries.map((entry) => entry.path);
  navigate(folderUrl(findProject(project)!.name, await copySnapshot(project, path, name, at, paths)));
}

export function RestoreButtons(props: { folder: Snapshot; selection: Selection }) {
  const [isBusy, setBusy] = createSignal(false);
  const selected = () => props.selection.entries();
  const run = (work: () => Promise<void>) => {
    setBusy(true);
    attempt(() => work().finally(() => setBusy(false)));
  };
  return (
    <>
      <Show when={selected().length === 0}>
        <button class="btn" disabled={isBusy()} onClick={() => run(() => copyAll(props.folder))}>
          <Icon name="copy" />
          {texts().copy}
        </button>
      </Show>
      <button
        class="btn cta"
        disabled={isBusy()}
        onClick={() => {
          const entries = selected().length ? selected() : undefined;
          props.selection.clear();
          run(() => confirmAndRestore(props.folder, entries));
        }}
      >
        <Icon name="back" />
        {selected().length ? texts().restoreSelected(selected().length) : texts().all}
      </button>
    </>
  );
}
