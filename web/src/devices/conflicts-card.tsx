// Lists files that changed both on a device and elsewhere, and lets the user choose which version to keep.

import { For, Index, Show } from "solid-js";
import { folderUrl } from "../router";
import type { Device } from "../api/types";
import { parentOf } from "../files/paths";
import { findProject } from "../layout/projects";
import { Card } from "../components/card";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { sendDeviceCommand } from "./devices";

const texts = () => featureTexts().devices.conflictsCard;

const RESOLUTIONS = ["keep_local", "keep_server", "keep_both"] as const;

export function ConflictsCard(props: { device: string; state: Device["state"] }) {
  const conflictList = () => props.state?.conflict_files ?? [];
  return (
    <Show when={conflictList().length}>
      <Card title={texts().title} note={texts().note}>
        <Index each={conflictList()}>
          {(conflict) => (
            <li class="wrap">
              <span class="grow lines fill-row">
                <FileLink project={conflict().project} path={conflict().path} />
                <small class="muted">
                  {texts().copy} <FileLink project={conflict().project} path={conflict().copy} />
                </small>
              </span>
              <For each={RESOLUTIONS}>
                {(action) => (
                  <button
                    class="btn"
                    onClick={() =>
                      attempt(() =>
                        sendDeviceCommand(props.device, {
                          action,
                          target: { kind: "node", project: conflict().project, node: conflict().id },
                        }),
                      )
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
  const folder = () => folderUrl(findProject(props.project)?.name ?? props.project, parentOf(props.path));
  const name = () => encodeURIComponent(props.path.split("/").at(-1)!);
  return <a href={`${folder()}?open=${name()}`}>{props.path}</a>;
}
