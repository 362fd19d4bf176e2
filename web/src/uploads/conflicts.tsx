// The dialog for files that already exist. Replacing is the default, because the old version is kept.

import { For, Show, createSignal } from "solid-js";
import { iconOf } from "../files/kinds";
import { nameOf } from "../files/paths";
import { formatDuration, formatSize } from "../format";
import { findProject } from "../layout/projects";
import { Dialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import type { Resolution, Conflict, ConflictPrompt } from "./queue";

/** Further conflicts are only counted. */
const MAX_LISTED = 50;

const texts = () => coreTexts().uploads.conflicts;

export function ConflictDialog(props: { prompt: ConflictPrompt; onPostpone: () => void }) {
  const conflicts = () => props.prompt.conflicts;
  const days = () => findProject(props.prompt.target.project)?.history_days ?? undefined;
  /** The choices for individual files. */
  const [choices, setChoices] = createSignal(new Map<Conflict, Resolution>());
  const choose = (conflict: Conflict, resolution: string) =>
    setChoices((all) => new Map(all).set(conflict, resolution as Resolution));
  const replacesAll = () => [...choices().values()].every((resolution) => resolution === "replace");
  const resolveAll = (resolution: Resolution) => props.prompt.resolve(() => resolution);
  const resolveEach = () => props.prompt.resolve((conflict) => choices().get(conflict) ?? "replace");
  return (
    <Dialog title={texts().title(conflicts().length)} onClose={props.onPostpone}>
      <p>{texts().safe(days())}</p>
      <ul class="conflicts">
        <For each={conflicts().slice(0, MAX_LISTED)}>
          {(conflict) => (
            <li>
              <Icon {...iconOf(conflict.entry)} />
              <span class="grow">
                <span class="truncate">{nameOf(conflict.path)}</span>
                <small class="muted truncate">{describeDifference(conflict)}</small>
              </span>
              <select
                aria-label={texts().choice(nameOf(conflict.path))}
                onChange={(event) => choose(conflict, event.currentTarget.value)}
              >
                <option value="replace">{texts().replace}</option>
                <option value="keep_both">{texts().both}</option>
                <option value="skip">{texts().skip}</option>
              </select>
            </li>
          )}
        </For>
        <Show when={conflicts().length > MAX_LISTED}>
          <li class="muted">{texts().more(conflicts().length - MAX_LISTED)}</li>
        </Show>
      </ul>
      <Show when={props.prompt.identical > 0}>
        <p class="small muted">{texts().same(props.prompt.identical)}</p>
      </Show>
      <div class="row end wrap">
        <button class="btn quiet" onClick={() => resolveAll("skip")}>
          {texts().skipAll}
        </button>
        <button class="btn" onClick={() => resolveAll("keep_both")}>
          {texts().both}
        </button>
        <button class="btn cta" autofocus onClick={resolveEach}>
          {replacesAll() ? texts().replaceAll : texts().proceed}
        </button>
      </div>
    </Dialog>
  );
}

function describeDifference({ file, entry }: Conflict): string {
  if (entry.type === "folder") return texts().folder;
  const seconds = (file.lastModified - Date.parse(entry.modified_at)) / 1000;
  const time = formatDuration(Math.abs(seconds));
  const age = seconds > 0 ? texts().newer(time) : texts().older(time);
  return [age, texts().sizes(formatSize(file.size), formatSize(entry.size))].join(" · ");
}
