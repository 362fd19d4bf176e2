// The folders above a folder, as links onto which files can be dropped.

import { For, Show } from "solid-js";
import { toFolder } from "../address";
import { projectCalled } from "../frame/projects";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { dropHandlers } from "./drag";
import type { FolderAddress } from "./folder";
import { nameOf, parentOf, visible } from "./paths";

const texts = words({ en: { path: "Path" }, de: { path: "Pfad" } });

/** Returns the name of a folder, or that of its project. */
export function folderName(project: string, path: string): string {
  return visible(nameOf(path)) || (projectCalled(project)?.name ?? project);
}

export function Crumbs(props: { project: string; folder: FolderAddress }) {
  const above = () => {
    const names = props.folder.path.split("/").filter(Boolean);
    return names.map((_, at) => names.slice(0, at).join("/"));
  };
  return (
    <nav class="crumbs" aria-label={texts().path}>
      <For each={above()}>
        {(path) => (
          <>
            <a
              class="clip"
              href={toFolder(props.project, path, props.folder.at)}
              {...dropHandlers(() => ({
                key: path,
                project: props.folder.project,
                path,
                name: folderName(props.project, path),
              }))}
            >
              {folderName(props.project, path)}
            </a>
            <Show when={path !== parentOf(props.folder.path)}>
              <Icon name="right" small />
            </Show>
          </>
        )}
      </For>
    </nav>
  );
}
