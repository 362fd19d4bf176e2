// The folders of all projects, and what a device does with each: keep it, fetch it when it is opened, or hide
// it. The server says what follows from the rules.

import { For, Index, Show, createResource, createSignal } from "solid-js";
import { call } from "../api/call";
import type { Device, Page, Placement, Project, Schemas } from "../api/types";
import { size } from "../format";
import { projects } from "../frame/projects";
import { Card } from "../parts/card";
import { Icon } from "../parts/icon";
import { loaded } from "../parts/loaded";
import { attempt, report } from "../parts/messages";
import { Pick } from "../parts/pick";
import { words } from "../words";

type Rules = Schemas["RuleList"];
type PlacedFolder = Omit<Schemas["PlacedFolder"], "id">;

const texts = words({
  en: {
    title: "What this device keeps",
    space: (kept: string, free: string) => `${kept} kept · ${free} free`,
    note: "Changes apply as soon as it is online.",
    pinned: "Always keep",
    "on-demand": "When opened",
    excluded: "Hidden",
    least: (size: string) => `over ${size}`,
    free: (size: string) => `, ${size} free`,
    choice: (folder: string) => `${folder} on this device`,
    chosen: (folder: string, placement: string) => `“${folder}”: ${placement}`,
    open: (folder: string) => `Folders in ${folder}`,
    rules: "It also has these rules:",
  },
  de: {
    title: "Was dieses Gerät behält",
    space: (kept, free) => `${kept} belegt · ${free} frei`,
    note: "Änderungen gelten, sobald es online ist.",
    pinned: "Immer behalten",
    "on-demand": "Beim Öffnen",
    excluded: "Ausgeblendet",
    least: (size) => `über ${size}`,
    free: (size) => `, ${size} frei`,
    choice: (folder) => `${folder} auf diesem Gerät`,
    chosen: (folder, placement) => `„${folder}“: ${placement}`,
    open: (folder) => `Ordner in ${folder}`,
    rules: "Es hat auch diese Regeln:",
  },
});

const placements = ["pinned", "on-demand", "excluded"] as const;

interface DeviceProps {
  device: string;
  state: Device["state"];
}

export function FoldersCard(props: DeviceProps) {
  const note = () =>
    props.state ? texts().space(size(props.state.kept_bytes), size(props.state.free_bytes)) : texts().note;
  return (
    <Card title={texts().title} note={note()}>
      <For each={projects()}>{(project) => <ProjectFolders {...props} project={project} />}</For>
    </Card>
  );
}

function ProjectFolders(props: DeviceProps & { project: Project }) {
  const { id: project, name, used } = props.project;
  const address = `/api/devices/${props.device}/rules`;
  const [rules, { mutate }] = createResource(() => call<Rules>("GET", address, { query: { project } }));
  const patterns = () => rules()!.rules.flatMap(({ path, text }) => (path === null ? [text] : []));

  async function place(path: string, placement: Placement) {
    mutate(await call<Rules>("PATCH", address, { body: { project, path, placement } }));
  }

  return (
    <Show when={rules()}>
      <FolderRow
        {...props}
        folder={{ path: "", name, placement: rules()!.placement, total_size: used, total_size_known: true }}
        rules={rules()!}
        depth={0}
        place={place}
      />
      <Show when={patterns().length}>
        <li class="small dim">
          {texts().rules} {patterns().join(", ")}
        </li>
      </Show>
    </Show>
  );
}

interface FolderRowProps extends DeviceProps {
  project: Project;
  rules: Rules;
  folder: PlacedFolder;
  depth: number;
  place: (path: string, placement: Placement) => Promise<void>;
}

function FolderRow(props: FolderRowProps) {
  const prefix = props.folder.path && props.folder.path + "/";
  // What the user has chosen further down shows at once.
  const [isOpen, setOpen] = createSignal(
    props.rules.rules.some(({ path }) => path && path.startsWith(prefix)),
  );
  /** True once the user has chosen to keep it. */
  const [isAdded, setAdded] = createSignal(false);
  const [folders] = createResource(
    () => isOpen() && props.rules,
    () => {
      const query = { project: props.project.id, path: props.folder.path, limit: 1000 };
      return call<Page<PlacedFolder>>("GET", `/api/devices/${props.device}/folders`, { query });
    },
  );
  const isPinned = () => props.folder.placement === "pinned";
  const showsCost = () => isAdded() && isPinned();
  const isTooLarge = () => showsCost() && props.folder.total_size > (props.state?.free_bytes ?? Infinity);

  function extent(): string {
    const { total_size, total_size_known } = props.folder;
    if (!total_size) return "";
    const text = total_size_known ? size(total_size) : texts().least(size(total_size));
    return showsCost() ? `+ ${text}${props.state ? texts().free(size(props.state.free_bytes)) : ""}` : text;
  }

  async function choose(placement: Placement) {
    const { path, name, placement: before } = props.folder;
    await props.place(path, placement);
    setAdded(placement === "pinned");
    report(texts().chosen(name, texts()[placement]), () => props.place(path, before));
  }

  return (
    <>
      <li class="folder" style={{ "--depth": props.depth }}>
        <button
          class="btn icon"
          aria-expanded={isOpen()}
          aria-label={texts().open(props.folder.name)}
          onClick={() => setOpen(!isOpen())}
        >
          <Icon name={isOpen() ? "down" : "right"} small />
        </button>
        <Icon name="folder" class="kind-folder" />
        <span class="grow">
          <span class="clip">{props.folder.name}</span>
          <small class={isTooLarge() ? "bad" : "dim"}>{extent()}</small>
        </span>
        <span classList={{ pinned: isPinned() }}>
          <Pick
            label={texts().choice(props.folder.name)}
            value={props.folder.placement}
            options={placements.map((one) => [one, texts()[one]] as const)}
            onPick={(placement) => attempt(() => choose(placement))}
          />
        </span>
      </li>
      <Show when={isOpen()}>
        <Index each={loaded(folders)?.items}>
          {(folder) => <FolderRow {...props} folder={folder()} depth={props.depth + 1} />}
        </Index>
      </Show>
    </>
  );
}
