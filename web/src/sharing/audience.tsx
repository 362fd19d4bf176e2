// Says in a folder's header who can read the folder, or a part of it.

import { Show } from "solid-js";
import type { Project, Readers } from "../api/types";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import { pageUrl } from "../router";
import { createReaders } from "./create-readers";
import "./audience.css";

const texts = () => coreTexts().files.folderHeader;

export default function Audience(props: { project: Project; path: string }) {
  const { readers } = createReaders(() => ({ project: props.project.id, path: props.path }));
  return (
    <Show when={readers()}>
      {(readers) => (
        <a class="link row audience" href={pageUrl("projects", props.project.id)}>
          <Icon name={isPrivate(readers()) ? "lock" : "people"} small />
          <span class="truncate">
            {describe(readers())}
            {props.project.role === "owner" && ` · ${texts().manage}`}
          </span>
        </a>
      )}
    </Show>
  );
}

const isPrivate = (readers: Readers) => readers.members_only && readers.members.length === 1;

function describe(readers: Readers): string {
  if (isPrivate(readers)) return texts().onlyYou;
  const { members, invites, links, omitted_links, earlier_readers } = readers;
  const linkCount = links.filter(({ kind }) => kind !== "upload").length + omitted_links;
  const parts = [
    texts().members(members.length),
    invites.length > 0 && texts().invites(invites.length),
    linkCount > 0 && texts().links(linkCount),
    earlier_readers.length > 0 && texts().earlierReaders(earlier_readers.length),
  ];
  return parts.filter(Boolean).join(" · ");
}
