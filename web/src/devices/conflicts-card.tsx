// Lists files that changed both on a device and elsewhere, and lets the user choose which version to keep.

import { For, Index, Show } from "solid-js";
import { folderUrl } from "../router";
import type { Device, Version } from "../api/types";
import { parentOf } from "../files/paths";
import { findProject } from "../layout/projects";
import { personName } from "../people/names";
import { Card } from "../components/card";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { sendDeviceCommand } from "./devices";

const texts = () => featureTexts().devices.conflictsCard;

const RESOLUTIONS = ["keep_server", "keep_local", "keep_both"] as const;
/** A conflict with a deletion has only one version. */
const ONLY_KEEP = ["keep_both"] as const;

export function ConflictsCard(props: { device: string; state: Device["state"] }) {
  const conflictList = () => props.state?.conflict_files ?? [];
  return (
    <Show when={conflictList().length}>
      <Card title={texts().title} note={texts().note}>
        <Index each={conflictList()}>
          {(conflict) => (
            <li class="wrap">
              <span class="grow lines fill-row">
                <span>
                  <VersionLink project={conflict().project} path={conflict().path} by={conflict().by} />
                </span>
                <small class="muted">
                  <Show when={conflict().copy} fallback={texts().deleted}>
                    {(copy) => (
                      <>
                        {conflict().over === "recovered" ? texts().recovered : texts().copy}{" "}
                        <VersionLink project={conflict().project} path={copy()} by={conflict().copy_by} />
                      </>
                    )}
                  </Show>
                </small>
              </span>
              <For each={conflict().copy ? RESOLUTIONS : ONLY_KEEP}>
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
                    {conflict().copy ? texts()[action] : texts().done}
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

function VersionLink(props: { project: string; path: string; by: Version["by"] }) {
  const folder = () => folderUrl(findProject(props.project)?.name ?? props.project, parentOf(props.path));
  const name = () => encodeURIComponent(props.path.split("/").at(-1)!);
  const author = () =>
    [props.by.user && personName(props.by.user), props.by.device].filter(Boolean).join(" · ");
  return (
    <>
      <a href={`${folder()}?open=${name()}`}>{props.path}</a>
      <Show when={author()}> – {author()}</Show>
    </>
  );
}
