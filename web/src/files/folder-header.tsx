// The path and the name of a folder, what it has, and the commands for all of it.

import { Show, createEffect } from "solid-js";
import { isDetailed, toggleDetails } from "../details/shown";
import { number, size } from "../format";
import { Icon } from "../parts/icon";
import { openMenu, type Command } from "../parts/menu";
import { words } from "../words";
import type { Commands } from "./commands";
import { Crumbs, folderName } from "./crumbs";
import type { Folder } from "./folder";
import { visible } from "./paths";
import type { Selection } from "./selection";
import { createTotalSize } from "./total-size";

const texts = words({
  en: {
    add: "Add",
    wall: "Wall of pictures",
    list: "List",
    more: "Commands for this folder",
    details: "Details",
    share: "Share",
    back: "Look back",
    items: (n: number) => (n === 1 ? "1 item" : `${number(n)} items`),
    changed: (who: string, name: string) => `${who} changed ${name} just now`,
  },
  de: {
    add: "Hinzufügen",
    wall: "Bilderwand",
    list: "Liste",
    more: "Befehle für diesen Ordner",
    details: "Details",
    share: "Teilen",
    back: "Zurückblicken",
    items: (n) => (n === 1 ? "1 Element" : `${number(n)} Elemente`),
    changed: (who, name) => `${who} hat gerade ${name} geändert`,
  },
});

interface HeadProps {
  project: string;
  folder: Folder;
  commands: Commands;
  selection: Selection;
  isWall: boolean;
  onView: () => void;
}

export function FolderHead(props: HeadProps) {
  /** The latest change by another user. */
  const latest = () => [...props.folder.fresh().values()].findLast(({ who }) => who);
  const bytes = createTotalSize(() => props.folder.address());
  const name = () => folderName(props.project, props.folder.address().path);
  createEffect(() => (document.title = `${name()} · Larder`));

  return (
    <header class="head">
      <div class="bar">
        <div class="grow">
          <Crumbs project={props.project} folder={props.folder.address()} />
          <h1 class="clip">{name()}</h1>
        </div>
        <button
          class="btn icon"
          aria-label={texts().back}
          title={`${texts().back} (H)`}
          onClick={props.commands.lookBack}
        >
          <Icon name="back" />
        </button>
        <button
          class="btn icon desk"
          aria-label={texts().wall}
          aria-pressed={props.isWall}
          title={`${texts().wall} (V)`}
          onClick={() => props.onView()}
        >
          <Icon name="wall" />
        </button>
        <button
          class="btn icon desk"
          aria-label={texts().details}
          aria-pressed={isDetailed()}
          title={`${texts().details} (I)`}
          onClick={toggleDetails}
        >
          <Icon name="details" />
        </button>
        <button
          class="btn icon phone"
          aria-label={texts().more}
          onClick={(event) => openMenu(event, name(), commandsOfPhone(props))}
        >
          <Icon name="more" />
        </button>
        <Show when={props.commands.canWrite()}>
          <button
            class="btn desk"
            // A link is for one thing, and the whole folder would be more than was meant.
            disabled={props.selection.picked().size > 1}
            onClick={() => props.commands.share(props.selection.entries()[0])}
          >
            <Icon name="people" />
            {texts().share}
          </button>
          <button
            class="btn cta desk"
            onClick={(event) => openMenu(event, texts().add, props.commands.additions())}
          >
            <Icon name="add" />
            {texts().add}
          </button>
        </Show>
      </div>
      <p class="small dim row wrap">
        <Show when={props.folder.total() !== undefined}>{texts().items(props.folder.total()!)}</Show>
        <Show when={bytes()}>{(bytes) => ` · ${size(bytes())}`}</Show>
        <Show when={latest()}>
          {(change) => (
            <span class="tag now">
              <Icon name="ring" small />
              {texts().changed(change().who!, visible(change().name))}
            </span>
          )}
        </Show>
      </p>
    </header>
  );
}

/** Returns the commands for which a phone has no room beside the name. */
function commandsOfPhone({ commands, isWall, onView }: HeadProps): Command[] {
  const share: Command = { name: texts().share, icon: "people", run: () => commands.share() };
  return [
    ...(commands.canWrite() ? [share] : []),
    { name: isWall ? texts().list : texts().wall, icon: isWall ? "menu" : "wall", run: onView },
    { name: texts().back, icon: "back", run: commands.lookBack },
  ];
}
