// Chooses a folder of any project. The last targets are on top, because people often move to the same ones.

import { For, Show, createResource, createSignal } from "solid-js";
import { projectCalled, projects } from "../frame/projects";
import { Dialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { words } from "../words";
import type { Target } from "./changes";
import { foldersIn } from "./folders";
import { NewFolder } from "./new-folder";
import { nameOf, parentOf, visible } from "./paths";

const rememberedMax = 3;

const texts = words({
  en: {
    recent: "Last used",
    up: "Up",
    projects: "All projects",
    none: "No folders in here",
    add: "New folder",
  },
  de: {
    recent: "Zuletzt benutzt",
    up: "Nach oben",
    projects: "Alle Projekte",
    none: "Hier sind keine Ordner",
    add: "Neuer Ordner",
  },
});

type Place = Omit<Target, "name">;

interface PickerProps {
  title: string;
  button: string;
  start: Place;
  /** What is to be moved. It cannot go into itself, or to where it is. */
  moved?: Place[];
  onChoose: (target: Target) => void;
  onClose: () => void;
}

export function FolderPicker(props: PickerProps) {
  /** `undefined` shows the projects. */
  const [at, setAt] = createSignal<Place | undefined>(props.start);
  const [folders] = createResource(at, ({ project, path }) => foldersIn(project, path));
  const name = (place: Place) =>
    visible(nameOf(place.path)) || projectCalled(place.project)?.name || place.project;

  const [isAdding, setAdding] = createSignal(false);
  const isInMoved = ({ project, path }: Place) =>
    props.moved?.some((one) => one.project === project && `${path}/`.startsWith(`${one.path}/`));
  const isOrigin = ({ project, path }: Place) =>
    props.moved?.every((one) => one.project === project && parentOf(one.path) === path);
  const lastUsed = () => remembered().filter((target) => !isInMoved(target) && !isOrigin(target));
  const others = () => folders()?.filter(({ path }) => !isInMoved({ ...at()!, path }));

  function up() {
    const here = at()!;
    setAt(here.path ? { ...here, path: parentOf(here.path) } : undefined);
  }

  function choose(target: Target) {
    remember(target);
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
      <Show when={at()} fallback={<strong>{texts().projects}</strong>}>
        {(place) => (
          <div class="row">
            <button class="btn icon" aria-label={texts().up} onClick={up}>
              <Icon name="left" />
            </button>
            <strong class="clip">{name(place())}</strong>
          </div>
        )}
      </Show>
      <ul class="choices">
        <Show
          when={at()}
          fallback={
            <For each={projects().filter(({ role }) => role !== "viewer")}>
              {({ id, name }) => <Choice name={name} onOpen={() => setAt({ project: id, path: "" })} />}
            </For>
          }
        >
          {(place) => (
            <For each={others()} fallback={<li class="dim">{folders.loading ? "" : texts().none}</li>}>
              {({ path, name }) => <Choice name={name} onOpen={() => setAt({ ...place(), path })} />}
            </For>
          )}
        </Show>
      </ul>
      <div class="row end">
        <button class="btn" disabled={!at()} onClick={() => setAdding(true)}>
          {texts().add}
        </button>
        <button
          class="btn cta"
          disabled={!at() || isOrigin(at()!)}
          onClick={() => choose({ ...at()!, name: name(at()!) })}
        >
          {props.button}
        </button>
      </div>
      <Show when={isAdding()}>
        <NewFolder
          folder={at()!}
          onMade={(path) => setAt({ ...at()!, path })}
          onClose={() => setAdding(false)}
        />
      </Show>
    </Dialog>
  );
}

function Choice(props: { name: string; onOpen: () => void }) {
  return (
    <li>
      <button onClick={() => props.onOpen()}>
        <Icon name="folder" class="kind-folder" />
        <span class="grow clip">{visible(props.name)}</span>
        <Icon name="right" small />
      </button>
    </li>
  );
}

function remembered(): Target[] {
  return JSON.parse(localStorage.getItem("last-targets") ?? "[]");
}

function remember(target: Target) {
  const others = remembered().filter((last) => last.project !== target.project || last.path !== target.path);
  localStorage.setItem("last-targets", JSON.stringify([target, ...others].slice(0, rememberedMax)));
}
