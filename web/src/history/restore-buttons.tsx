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
import { featureTexts } from "../i18n";
import { isChanged } from "./compare";
import type { Snapshot } from "./snapshot";
import { copySnapshot, planRestore, restore } from "./restore";

/** Restoring more files than this requires confirmation. */
const MAX_FILES_WITHOUT_CONFIRMATION = 100;

const texts = () => featureTexts().history.restoreButtons;

/** Restores the given entries, or the whole folder. Asks for confirmation if many files are affected. */
export async function confirmAndRestore(folder: Snapshot, entries?: Entry[]) {
  const { project, path, at } = folder.params();
  const entriesToRestore = entries ?? (await folder.getRange(0, folder.total()!));
  const compared = entriesToRestore.map((entry) => folder.compared(entry)!);
  const plan = await planRestore(project, at, compared);
  const differing = compared.filter((item) => item.then.type === "folder" || !item.now || isChanged(item));
  // A project's root folder has no versions of its own.
  const paths = !entries && path ? [path] : differing.map(({ then }) => then.path);
  const run = async () => {
    await restore(project, at, paths, plan);
    if (!entries) navigate(folderUrl(findProject(project)!.name, path));
  };
  const { restoredCount: back, changed } = plan;
  if (back + changed.length <= MAX_FILES_WITHOUT_CONFIRMATION) return run();
  const text = texts().summary(back, changed.length);
  confirm({ title: texts().title, text, confirmLabel: texts().restore, run });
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
