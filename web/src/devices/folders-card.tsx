// The folder tree of all projects, with each folder's placement on a device: pinned, on demand or excluded.
// The server evaluates the rules.

import { For, Index, Show, createResource, createSignal, untrack } from "solid-js";
import { api } from "../api/client";
import type { Device, Placement, Project, Schemas } from "../api/types";
import { formatSize } from "../format";
import { projects } from "../layout/projects";
import { Card } from "../components/card";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { showError, showToast } from "../components/toasts";
import { Select } from "../components/select";
import { featureTexts } from "../i18n/features";

type Rules = Schemas["RuleList"];
type PlacedFolder = Omit<Schemas["PlacedFolder"], "id">;

const texts = () => featureTexts().devices.foldersCard;

const PLACEMENTS = ["pinned", "on-demand", "excluded"] as const;

interface DeviceProps {
  device: string;
  state: Device["state"];
}

export function FoldersCard(props: DeviceProps) {
  const note = () =>
    props.state
      ? texts().space(formatSize(props.state.kept_bytes), formatSize(props.state.free_bytes))
      : texts().note;
  return (
    <Card title={texts().title} note={note()}>
      <For each={projects()}>{(project) => <ProjectFolders {...props} project={project} />}</For>
    </Card>
  );
}

function ProjectFolders(props: DeviceProps & { project: Project }) {
  const { id: project, name, used } = untrack(() => props.project);
  const params = () => ({ id: props.device });
  const [rules, { mutate }] = createResource(() =>
    api.get("/api/devices/{id}/rules", { params: params(), query: { project } }),
  );
  const patterns = () => rules()!.rules.flatMap(({ path, text }) => (path === null ? [text] : []));

  async function setPlacement(path: string, placement: Placement) {
    mutate(
      await api.patch("/api/devices/{id}/rules", { params: params(), body: { project, path, placement } }),
    );
  }

  return (
    <Show when={rules()}>
      <FolderRow
        {...props}
        folder={{ path: "", name, placement: rules()!.placement, total_size: used, total_size_known: true }}
        rules={rules()!}
        depth={0}
        setPlacement={setPlacement}
      />
      <Show when={patterns().length}>
        <li class="small muted">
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
  setPlacement: (path: string, placement: Placement) => Promise<void>;
}

function FolderRow(props: FolderRowProps) {
  const prefix = untrack(() => props.folder.path && props.folder.path + "/");
  // Start expanded if a rule applies further down, so that the user can see it.
  const [isOpen, setOpen] = createSignal(
    untrack(() => props.rules.rules.some(({ path }) => path && path.startsWith(prefix))),
  );
  /** True once the user has pinned this folder here. */
  const [wasJustPinned, setJustPinned] = createSignal(false);
  const [folders] = createResource(
    () => isOpen() && props.rules,
    () =>
      untrack(() => {
        const query = { project: props.project.id, path: props.folder.path, limit: 1000 };
        return api.get("/api/devices/{id}/folders", { params: { id: props.device }, query });
      }),
  );
  const isPinned = () => props.folder.placement === "pinned";
  const showsCost = () => wasJustPinned() && isPinned();
  const isTooLarge = () => showsCost() && props.folder.total_size > (props.state?.free_bytes ?? Infinity);

  function sizeText(): string {
    const { total_size, total_size_known } = props.folder;
    if (!total_size) return "";
    const text = total_size_known ? formatSize(total_size) : texts().atLeast(formatSize(total_size));
    return showsCost()
      ? `+ ${text}${props.state ? texts().free(formatSize(props.state.free_bytes)) : ""}`
      : text;
  }

  async function choose(placement: Placement) {
    const { path, name, placement: before } = props.folder;
    await props.setPlacement(path, placement);
    setJustPinned(placement === "pinned");
    showToast(texts().chosen(name, texts()[placement]), () => props.setPlacement(path, before));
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
          <span class="truncate">{props.folder.name}</span>
          <small class={isTooLarge() ? "danger" : "muted"}>{sizeText()}</small>
        </span>
        <span classList={{ pinned: isPinned() }}>
          <Select
            label={texts().choice(props.folder.name)}
            value={props.folder.placement}
            options={PLACEMENTS.map((placement) => [placement, texts()[placement]] as const)}
            onChange={(placement) => choose(placement).catch(showError)}
          />
        </span>
      </li>
      <Show when={isOpen()}>
        <Index each={latestValue(folders)?.items}>
          {(folder) => <FolderRow {...props} folder={folder()} depth={props.depth + 1} />}
        </Index>
      </Show>
    </>
  );
}
