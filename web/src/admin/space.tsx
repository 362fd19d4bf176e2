// Shows where the server's disk space went, and which files have the largest history.

import { For, Show } from "solid-js";
import type { Schemas } from "../api/types";
import { formatDateTime, formatSize } from "../format";
import { folderUrl } from "../router";
import { Card } from "../components/card";
import { displayName, nameOf, parentOf } from "../files/paths";
import { featureTexts } from "../i18n/features";

type Usage = Schemas["SpaceUsage"];

const PARTS = ["current", "version", "deleted", "garbage", "other"] as const;

const texts = () => featureTexts().admin.space;

export function SpaceCard(props: { status: Schemas["ServerStatus"] }) {
  const usage = () => props.status.space;
  const bytes = (part: (typeof PARTS)[number]) => usage()![`${part}_bytes`];
  const total = () => PARTS.map(bytes).reduce((sum, size) => sum + size);
  const note = () => {
    const free = formatSize(props.status.available);
    return usage()
      ? texts().stored(formatSize(total()), free)
      : texts().unmeasured(formatSize(props.status.used), free);
  };
  const used = () => (usage() ? total() : props.status.used);
  return (
    <Card title={texts().title} note={note()}>
      <li>
        <progress aria-label={texts().title} value={used()} max={used() + props.status.available} />
      </li>
      <Show when={usage()}>
        <For each={PARTS}>
          {(part) => (
            <li>
              <span class="grow">{texts()[part]}</span>
              <span class="num">{formatSize(bytes(part))}</span>
            </li>
          )}
        </For>
        <li>
          <small class="muted">
            {texts().measured(formatDateTime(usage()!.measured_at))}
            {usage()!.offloaded_bytes > 0 && texts().offloaded(formatSize(usage()!.offloaded_bytes))}
          </small>
        </li>
      </Show>
    </Card>
  );
}

export function HistoriesCard(props: { files: Usage["largest_histories"] }) {
  return (
    <Card title={texts().histories} note={texts().historiesNote}>
      <For each={props.files}>
        {(file) => (
          <li>
            <span class="grow truncate">
              <a class="link" href={folderUrl(file.project, parentOf(file.path))}>
                {displayName(nameOf(file.path))}
              </a>
              <br />
              <small class="muted">
                {texts().versions(file.versions)} · {displayName(`${file.project}/${parentOf(file.path)}`)}
              </small>
            </span>
            <span class="num">{formatSize(file.bytes)}</span>
          </li>
        )}
      </For>
    </Card>
  );
}
