// A folder's breadcrumbs, name, totals and readers, and the commands that apply to the whole folder.

import { Show, createEffect, lazy } from "solid-js";
import { isDetailsOpen, toggleDetails } from "../details/visibility";
import { formatSize } from "../format";
import { Icon } from "../components/icon";
import { openMenu, type Command } from "../components/menu";
import { coreTexts } from "../i18n";
import type { Commands } from "./commands";
import { Breadcrumbs, folderName } from "./breadcrumbs";
import type { Folder } from "./folder";
import { displayName } from "./paths";
import type { Selection } from "./selection";
import { createTotalSize } from "./total-size";
import { personName } from "../people/names";
import { findProject } from "../layout/projects";

const Audience = lazy(() => import("../sharing/audience"));

const texts = () => coreTexts().files.folderHeader;

interface FolderHeaderProps {
  project: string;
  folder: Folder;
  commands: Commands;
  selection: Selection;
  isGallery: boolean;
  onToggleView: () => void;
}

export function FolderHeader(props: FolderHeaderProps) {
  /** The latest change by another user. */
  const latestChange = () => [...props.folder.recentChanges().values()].findLast(({ who }) => who);
  const bytes = createTotalSize(() => props.folder.params());
  const name = () => folderName(props.project, props.folder.params().path);
  const isListed = () => props.folder.total() !== undefined && !props.folder.problem();
  createEffect(() => (document.title = `${name()} · Larder`));

  return (
    <header class="page-header">
      <div class="bar">
        <div class="grow">
          <Breadcrumbs project={props.project} folder={props.folder.params()} />
          <h1 class="truncate">{name()}</h1>
        </div>
        <Show when={!findProject(props.project)?.in_place}>
          <button
            class="btn icon"
            aria-label={texts().history}
            title={`${texts().history} (H)`}
            onClick={() => props.commands.openHistory()}
          >
            <Icon name="back" />
          </button>
        </Show>
        <button
          class="btn icon"
          aria-label={texts().gallery}
          aria-pressed={props.isGallery}
          title={`${texts().gallery} (V)`}
          onClick={() => props.onToggleView()}
        >
          <Icon name="gallery" />
        </button>
        <button
          class="btn icon desktop-only"
          aria-label={texts().details}
          aria-pressed={isDetailsOpen()}
          title={`${texts().details} (I)`}
          onClick={toggleDetails}
        >
          <Icon name="details" />
        </button>
        <Show when={phoneMenuCommands(props).length > 0}>
          <button
            class="btn icon phone-only"
            aria-label={texts().more}
            onClick={(event) => openMenu(event, name(), phoneMenuCommands(props))}
          >
            <Icon name="more" />
          </button>
        </Show>
        <Show when={props.commands.canShare()}>
          <button
            class="btn desktop-only"
            // Disabled for several entries other than photos: a link covers only one, and sharing the whole
            // folder instead would expose too much.
            disabled={props.selection.selected().size > 1 && !props.commands.canSharePhotos()}
            onClick={() => props.commands.shareSelection()}
          >
            <Icon name="people" />
            {texts().share}
          </button>
        </Show>
        <Show when={props.commands.canWrite()}>
          <button
            class="btn cta desktop-only"
            onClick={(event) => openMenu(event, texts().add, props.commands.addCommands())}
          >
            <Icon name="add" />
            {texts().add}
          </button>
        </Show>
      </div>
      <p class="small muted row wrap">
        <Show when={props.folder.total() !== undefined}>{texts().items(props.folder.total()!)}</Show>
        <Show when={bytes()}>{(bytes) => <>{` · ${formatSize(bytes())}`}</>}</Show>
        <Show when={isListed() && findProject(props.project)}>
          {(project) => <Audience project={project()} path={props.folder.params().path} />}
        </Show>
        <Show when={findProject(props.project)?.in_place}>
          <span class="tag">{texts().inPlace}</span>
        </Show>
        <Show when={latestChange()}>
          {(change) => (
            <span class="tag now">
              <Icon name="ring" small />
              {texts().changed(personName(change().who!), displayName(change().name))}
            </span>
          )}
        </Show>
      </p>
    </header>
  );
}

/** Returns the commands that do not fit next to the name on a phone. */
function phoneMenuCommands({ commands, project }: FolderHeaderProps): Command[] {
  const share: Command = { name: texts().share, icon: "people", run: () => commands.share() };
  const history: Command = { name: texts().history, icon: "back", run: commands.openHistory };
  return [...(commands.canShare() ? [share] : []), ...(findProject(project)?.in_place ? [] : [history])];
}
