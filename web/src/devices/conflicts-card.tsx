// The files that were changed both on a device and elsewhere, and the choice between their contents.

import { For, Index, Show } from "solid-js";
import { toFolder } from "../address";
import type { Device } from "../api/types";
import { parentOf } from "../files/paths";
import { projectCalled } from "../frame/projects";
import { Card } from "../parts/card";
import { attempt } from "../parts/messages";
import { words } from "../words";
import { order } from "./devices";

const texts = words({
  en: {
    title: "Changed in two places. Which one counts?",
    note: "Nothing is lost: the other one stays as an earlier version or a deleted file.",
    copy: "From this device:",
    keep_local: "That of this device",
    keep_server: "The other one",
    keep_both: "Keep both",
  },
  de: {
    title: "An zwei Orten geändert. Welche Datei gilt?",
    note: "Nichts geht verloren: Die andere bleibt als Version oder gelöschte Datei.",
    copy: "Von diesem Gerät:",
    keep_local: "Die dieses Geräts",
    keep_server: "Die andere",
    keep_both: "Beide behalten",
  },
});

const choices = ["keep_local", "keep_server", "keep_both"] as const;

export function ConflictsCard(props: { device: string; state: Device["state"] }) {
  const all = () =>
    props.state?.projects.flatMap(({ id, conflicts }) => conflicts.map((one) => ({ ...one, project: id }))) ??
    [];
  return (
    <Show when={all().length}>
      <Card title={texts().title} note={texts().note}>
        <Index each={all()}>
          {(one) => (
            <li class="wrap">
              <span class="grow lines own-row">
                <FileLink project={one().project} path={one().path} />
                <small class="dim">
                  {texts().copy} <FileLink project={one().project} path={one().copy} />
                </small>
              </span>
              <For each={choices}>
                {(action) => (
                  <button
                    class="btn"
                    onClick={() =>
                      attempt(() => order(props.device, { action, project: one().project, file: one().id }))
                    }
                  >
                    {texts()[action]}
                  </button>
                )}
              </For>
            </li>
          )}
        </Index>
      </Card>
    </Show>
  );
}

function FileLink(props: { project: string; path: string }) {
  const folder = () => toFolder(projectCalled(props.project)?.name ?? props.project, parentOf(props.path));
  const name = () => encodeURIComponent(props.path.split("/").at(-1)!);
  return <a href={`${folder()}?open=${name()}`}>{props.path}</a>;
}
