// Picks a folder in any project. Recent targets come first, because people often reuse them.

import { For, Show, createResource, createSignal, untrack } from "solid-js";
import { findProject, isWritable, projects } from "../layout/projects";
import { Dialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import type { Target } from "./apply-changes";
import { listSubfolders } from "./subfolders";
import { NewFolderDialog } from "./new-folder";
import { nameOf, parentOf, displayName } from "./paths";

const MAX_RECENT_TARGETS = 3;

const texts = () => coreTexts().files.folderPicker;

type FolderRef = Omit<Target, "name">;

interface PickerProps {
  title: string;
  confirmLabel: string;
  start: FolderRef;
  /** The entries being moved. They cannot move into themselves or to their current folder. */
  moved?: FolderRef[];
  onChoose: (target: Target) => void;
  onClose: () => void;
}

export function FolderPicker(props: PickerProps) {
  /** `undefined` shows the list of projects. */
  const [current, setCurrent] = createSignal<FolderRef | undefined>(
    untrack(() => (findProject(props.start.project)?.in_place ? undefined : props.start)),
  );
  const [folders] = createResource(current, ({ project, path }) => listSubfolders(project, path));
  const name = (folder: FolderRef) =>
    displayName(nameOf(folder.path)) || findProject(folder.project)?.name || folder.project;

  const [isAdding, setAdding] = createSignal(false);
  const isInMoved = ({ project, path }: FolderRef) =>
    props.moved?.some((item) => item.project === project && `${path}/`.startsWith(`${item.path}/`));
  const isOrigin = ({ project, path }: FolderRef) =>
    props.moved?.every((item) => item.project === project && parentOf(item.path) === path);
  const lastUsed = () => recentTargets().filter((target) => !isInMoved(target) && !isOrigin(target));
  const subfolders = () => folders()?.filter(({ path }) => !isInMoved({ ...current()!, path }));

  function goUp() {
    const here = current()!;
    setCurrent(here.path ? { ...here, path: parentOf(here.path) } : undefined);
  }

  function choose(target: Target) {
    rememberTarget(target);
    props.onClose();
    props.onChoose(target);
  }

  return (
    <Dialog title={props.title} onClose={props.onClose}>
      <Show when={lastUsed().length > 0}>
        <div class="row wrap" role="group" aria-label={texts().recent}>
          <For each={lastUsed()}>
            {(target) => (
              <button class="btn" onClick={() => choose(target)}>
                <Icon name="folder" class="kind-folder" />
                {target.name}
              </button>
            )}
          </For>
        </div>
      </Show>
      <Show when={current()} fallback={<strong>{texts().projects}</strong>}>
        {(folder) => (
          <div class="row">
            <button class="btn icon" aria-label={texts().up} onClick={goUp}>
              <Icon name="left" />
            </button>
            <strong class="truncate">{name(folder())}</strong>
          </div>
        )}
      </Show>
      <ul class="choices">
        <Show
          when={current()}
          fallback={
            <For each={projects().filter(isWritable)}>
              {({ id, name }) => (
                <FolderOption name={name} onOpen={() => setCurrent({ project: id, path: "" })} />
              )}
            </For>
          }
        >
          {(folder) => (
            <For each={subfolders()} fallback={<li class="muted">{folders.loading ? "" : texts().none}</li>}>
              {({ path, name }) => (
                <FolderOption name={name} onOpen={() => setCurrent({ ...folder(), path })} />
              )}
            </For>
          )}
        </Show>
      </ul>
      <div class="row end">
        <button class="btn" disabled={!current()} onClick={() => setAdding(true)}>
          {texts().add}
        </button>
        <button
          class="btn cta"
          disabled={!current() || isOrigin(current()!)}
          onClick={() => choose({ ...current()!, name: name(current()!) })}
        >
          {props.confirmLabel}
        </button>
      </div>
      <Show when={isAdding()}>
        <NewFolderDialog
          folder={current()!}
          onCreated={(path) => setCurrent({ ...current()!, path })}
          onClose={() => setAdding(false)}
        />
      </Show>
    </Dialog>
  );
}

function FolderOption(props: { name: string; onOpen: () => void }) {
  return (
    <li>
      <button onClick={() => props.onOpen()}>
        <Icon name="folder" class="kind-folder" />
        <span class="grow truncate">{displayName(props.name)}</span>
        <Icon name="right" small />
      </button>
    </li>
  );
}

function recentTargets(): Target[] {
  return JSON.parse(localStorage.getItem("last-targets") ?? "[]");
}

function rememberTarget(target: Target) {
  const others = recentTargets().filter(
    (last) => last.project !== target.project || last.path !== target.path,
  );
  localStorage.setItem("last-targets", JSON.stringify([target, ...others].slice(0, MAX_RECENT_TARGETS)));
}
