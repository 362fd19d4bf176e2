// Badges in a file list for entries that the user has starred, or that any member's link reaches.

import { Show, createMemo } from "solid-js";
import type { Entry } from "../api/types";
import { Icon } from "../components/icon";
import { isStarred } from "../starred/stars";
import { coreTexts } from "../i18n";
import { findProject } from "../layout/projects";
import { linksOf } from "./readers";

const texts = () => coreTexts().files.badges;

export function Badges(props: { project: string; entry: Entry }) {
  const linkText = createMemo(() => {
    // Guests have no projects.
    const project = findProject(props.project);
    const links = project ? linksOf(project.id) : [];
    const path = props.entry.path;
    const direct = links.filter((link) => link.reach !== "copy");
    if (direct.some((link) => link.path === path)) return texts().link;
    if (links.some((link) => link.originals?.includes(path))) return texts().link;
    return direct.some((link) => link.kind !== "upload" && isBelow(path, link.path!)) && texts().folderLink;
  });

  return (
    <>
      <Show when={isStarred(props.project, props.entry)}>
        <Icon name="star" small class="muted" label={texts().star} />
      </Show>
      <Show when={linkText()}>
        {(text) => (
          <span class="tag" role="img" aria-label={text()}>
            <Icon name="link" small />
            <span class="desktop-only">{text()}</span>
          </span>
        )}
      </Show>
    </>
  );
}

/** Returns true if `path` is below `folder`, at any depth. */
function isBelow(path: string, folder: string): boolean {
  return folder === "" || path.startsWith(`${folder}/`);
}
