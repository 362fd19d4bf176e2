// A file's version history. An earlier version can be opened before it is restored. Restoring
// a version keeps the current content as an earlier version.

import { For, Show, createEffect, createMemo, createResource, createSignal, on } from "solid-js";
import { Portal } from "solid-js/web";
import { api } from "../api/client";
import type { Entry, Version } from "../api/types";
import type { FolderParams } from "../files/folder";
import { displayName } from "../files/paths";
import { formatExactTime, formatDateTime, formatSize } from "../format";
import { findProject } from "../layout/projects";
import { confirm } from "../components/confirm";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { memberName, personName } from "../people/names";
import { VersionViewer } from "../viewer/version-viewer";

const texts = () => featureTexts().details.versions;

export function Versions(props: { folder: FolderParams; entry: Entry; canWrite: boolean }) {
  const project = () => props.folder.project;
  const [versions, { refetch }] = createResource(
    () => ({ project: project(), path: props.entry.path, version: props.entry.version }),
    async ({ project, path }) => {
      const query = { path, limit: 100 };
      const { items } = await api.get("/api/projects/{project}/versions", { params: { project }, query });
      return items.filter((version) => !version.deleted);
    },
  );

  const restore = (version: Version) =>
    attempt(async () => {
      const path = props.entry.path;
      const current = versions()!.find(({ until }) => !until);
      const restoreVersion = async (number: number) => {
        await api.post("/api/projects/{project}/versions/restore", {
          params: { project: project() },
          body: { path, number },
        });
      };
      await restoreVersion(version.number);
      showToast(
        texts().restored(formatDateTime(version.since)),
        current && (() => restoreVersion(current.number)),
      );
    });

  const [opened, setOpened] = createSignal<Version>();
  // The details move on to another file if someone deletes this one.
  const id = createMemo(() => props.entry.id);
  createEffect(on(id, () => setOpened(undefined)));

  const canPurge = () =>
    findProject(project())?.role === "owner" &&
    versions.latest?.some((version) => version.until && !version.now_at);

  function purge() {
    const request = { params: { project: project() }, query: { path: props.entry.path } };
    confirm({
      title: texts().purgeTitle,
      text: texts().purgeWarning(displayName(props.entry.name)),
      confirmLabel: texts().purgeButton,
      isDangerous: true,
      run: async () => {
        const { purged, kept } = await api.delete("/api/projects/{project}/versions/all", request);
        await refetch();
        showToast(texts().purged(purged) + (kept > 0 ? texts().kept(kept) : ""));
      },
    });
  }

  return (
    <section class="stack">
      <h3>{texts().versions}</h3>
      <ul class="detail-list">
        <For each={versions.latest}>
          {(version) => (
            <>
              <li>
                <span class="grow truncate" title={formatExactTime(version.since)}>
                  {formatDateTime(version.since)}
                  <small class="muted">{author(version)}</small>
                </span>
                <small class="muted">{formatSize(version.size)}</small>
                <Show when={version.until} fallback={<small class="tag">{texts().now}</small>}>
                  <button
                    class="btn icon"
                    aria-label={texts().open(formatDateTime(version.since))}
                    onClick={() => setOpened(version)}
                  >
                    <Icon name="eye" />
                  </button>
                  <Show when={props.canWrite}>
                    <button
                      class="btn icon"
                      aria-label={texts().restore(formatDateTime(version.since))}
                      onClick={() => restore(version)}
                    >
                      <Icon name="back" />
                    </button>
                  </Show>
                </Show>
              </li>
              <Show when={version.thinned_before > 0}>
                <li>
                  <small class="muted">{texts().thinned(version.thinned_before)}</small>
                </li>
              </Show>
            </>
          )}
        </For>
        <Show when={canPurge()}>
          <li>
            <button class="link row" onClick={purge}>
              <Icon name="trash" />
              {texts().purge}
            </button>
          </li>
        </Show>
      </ul>
      <Show when={opened()} keyed>
        {(version) => (
          <Portal>
            <VersionViewer
              folder={props.folder}
              entry={props.entry}
              version={version}
              onRestore={props.canWrite ? () => restore(version) : undefined}
              onClose={() => setOpened(undefined)}
            />
          </Portal>
        )}
      </Show>
    </section>
  );
}

/** Returns the user and device that created a version, if the history records them. */
function author({ by }: Version): string {
  if (by?.user === me()?.user) return [texts().you, by?.device].filter(Boolean).join(" · ");
  // The server's own mount records a Unix account, which means nothing to other people.
  if (by?.user && by.device === "server" && !memberName(by.user)) return texts().onServer;
  const user = by?.user && personName(by.user);
  return [user, by?.device].filter(Boolean).join(" · ");
}
