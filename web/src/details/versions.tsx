// The versions of a file. Each can be brought back, and the present one then becomes an earlier one.

import { For, Show, createResource } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Entry, Page, Version } from "../api/types";
import type { FolderAddress } from "../files/folder";
import { exactly, moment, size } from "../format";
import { Icon } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { me } from "../session/session";
import { words } from "../words";

const texts = words({
  en: {
    versions: "Versions",
    now: "Now",
    you: "You",
    restore: (time: string) => `Restore the version of ${time}`,
    restored: (time: string) => `Restored the version of ${time}`,
  },
  de: {
    versions: "Versionen",
    now: "Jetzt",
    you: "Du",
    restore: (time) => `Version wiederherstellen: ${time}`,
    restored: (time) => `Version wiederhergestellt: ${time}`,
  },
});

export function Versions(props: { folder: FolderAddress; entry: Entry; canWrite: boolean }) {
  const project = () => props.folder.project;
  const [versions] = createResource(
    () => ({ project: project(), path: props.entry.path, version: props.entry.version }),
    async ({ project, path }) => {
      const query = { path, limit: 100 };
      const { items } = await call<Page<Version>>("GET", ofProject(project, "versions"), { query });
      return items.filter((version) => !version.deleted);
    },
  );

  const restore = (version: Version) =>
    attempt(async () => {
      const path = props.entry.path;
      const present = versions()!.find(({ until }) => !until);
      const bringBack = (number: number) =>
        call<void>("POST", ofProject(project(), "versions", "restore"), { body: { path, number } });
      await bringBack(version.number);
      report(texts().restored(moment(version.since)), present && (() => bringBack(present.number)));
    });

  return (
    <section class="stack">
      <h3>{texts().versions}</h3>
      <ul class="facts">
        <For each={versions.latest}>
          {(version) => (
            <li>
              <span class="grow clip" title={exactly(version.since)}>
                {moment(version.since)}
                <small class="dim">{author(version)}</small>
              </span>
              <small class="dim">{size(version.size)}</small>
              <Show when={version.until} fallback={<small class="tag">{texts().now}</small>}>
                <Show when={props.canWrite}>
                  <button
                    class="btn icon"
                    aria-label={texts().restore(moment(version.since))}
                    onClick={() => restore(version)}
                  >
                    <Icon name="back" />
                  </button>
                </Show>
              </Show>
            </li>
          )}
        </For>
      </ul>
    </section>
  );
}

/** Returns who made a version, and on which device, as far as the history knows. */
function author({ by }: Version): string {
  const user = by?.user === me()?.user ? texts().you : by?.user;
  return [user, by?.device].filter(Boolean).join(" · ");
}
