// Lists links that any member may have created. Members can revoke their own links, and owners any link.

import { For, Show, createSignal } from "solid-js";
import type { Link, Project, Schemas } from "../api/types";
import { Card } from "../components/card";
import { Dialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { displayName } from "../files/paths";
import { formatFutureDate } from "../format";
import { Action } from "../history/result";
import { featureTexts } from "../i18n/features";
import { personName } from "../people/names";
import { me } from "../session/session";
import { describeInactive } from "./link-state";
import { removeLink } from "./links";
import "./links.css";

const texts = () => featureTexts().sharing.linksCard;
const linkTexts = () => featureTexts().sharing.linksPage;

/** A link, and how it reaches the item in question if it works. */
type ListedLink = Link & Partial<Pick<Schemas["ReachingShare"], "reach">>;

export function LinksCard(props: { title: string; note?: string; project: Project; links: ListedLink[] }) {
  const [linkToRevoke, setLinkToRevoke] = createSignal<ListedLink>();
  let card!: HTMLDivElement;

  const targetOf = ({ path, former_path }: Link) =>
    displayName(path == null ? (former_path ?? linkTexts().gone) : path || props.project.name);

  function canRevoke(link: Link): boolean {
    const isOwn = link.by === me()?.user;
    return props.project.role === "owner" || (props.project.role === "editor" && isOwn);
  }

  async function revoke(link: ListedLink) {
    // A link to copies belongs to another project, but is revoked with the rights in the originals' project.
    await removeLink(link.reach === "copy" ? { ...link, project: props.project.id } : link);
    setLinkToRevoke(undefined);
    // The button that had the focus disappears with its link.
    card.focus();
  }

  return (
    <div ref={card} class="links-card" tabindex="-1">
      <Card title={props.title} note={props.note}>
        <For each={props.links}>
          {(link) => (
            <li>
              <Icon
                name={link.is_folder ? "folder" : "file"}
                class={link.is_folder ? "kind-folder" : "kind-other"}
              />
              <span class="grow">
                <span class="strong">{targetOf(link)}</span>
                <br />
                <small class="muted">{describe(link)}</small>
                <Show when={link.inactive}>
                  <br />
                  <small class="warn">{describeInactive(link)}</small>
                </Show>
              </span>
              <Show when={canRevoke(link)}>
                <button
                  class="btn"
                  aria-label={`${linkTexts().revoke}: ${targetOf(link)}`}
                  onClick={() => setLinkToRevoke(link)}
                >
                  {linkTexts().revoke}
                </button>
              </Show>
            </li>
          )}
        </For>
      </Card>
      {/* `confirm` would replace the share dialog, which may contain this card. */}
      <Show when={linkToRevoke()}>
        {(link) => (
          <Dialog title={texts().revokeTitle} onClose={() => setLinkToRevoke(undefined)}>
            <p>{texts().revokeText(targetOf(link()))}</p>
            <Action label={linkTexts().revoke} isPrimary run={() => revoke(link())} />
          </Dialog>
        )}
      </Show>
    </div>
  );
}

function describe(link: ListedLink): string {
  const parts = [
    link.by === me()?.user ? texts().byYou : texts().by(personName(link.by)),
    link.reach === "copy" && texts().copy,
    link.kind !== "read" && texts()[link.kind],
    link.password && linkTexts().password,
    link.downloads != null && linkTexts().downloadsLeft(link.downloads),
    !link.inactive &&
      (link.expires ? linkTexts().expires(formatFutureDate(link.expires)) : linkTexts().noExpiry),
  ];
  return parts.filter(Boolean).join(" · ");
}
