// Links to a folder's ancestors, which are also drop targets.

import { For, Show } from "solid-js";
import { folderUrl } from "../router";
import { findProject } from "../layout/projects";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import { dropHandlers } from "./drag";
import type { FolderParams } from "./folder";
import { nameOf, parentOf, displayName } from "./paths";

const texts = () => coreTexts().files.breadcrumbs;

/** Returns the name of a folder, or the project's name for the root folder. */
export function folderName(project: string, path: string): string {
  return displayName(nameOf(path)) || (findProject(project)?.name ?? project);
}

export function Breadcrumbs(props: { project: string; folder: FolderParams }) {
  const ancestors = () => {
    const names = props.folder.path.split("/").filter(Boolean);
    return names.map((_, index) => names.slice(0, index).join("/"));
  };
  return (
    <nav class="breadcrumbs" aria-label={texts().path}>
      <For each={ancestors()}>
        {(path) => (
          <>
            <a
              class="truncate"
              href={folderUrl(props.project, path, props.folder.at)}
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
