// Lists links that any member may have created. Members can revoke their own links, and owners any link.

import { For, Show, createSignal } from "solid-js";
import type { Link, Project } from "../api/types";
import { Card } from "../components/card";
import { Dialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { displayName } from "../files/paths";
import { formatFutureDate } from "../format";
import { Action } from "../history/result";
import { featureTexts } from "../i18n/features";
import { personName } from "../people/names";
import { me } from "../session/session";
import { removeLink } from "./links";
import "./links.css";

const texts = () => featureTexts().sharing.linksCard;
const linkTexts = () => featureTexts().sharing.linksPage;

export function LinksCard(props: { title: string; note?: string; project: Project; links: Link[] }) {
  const [linkToRevoke, setLinkToRevoke] = createSignal<Link>();
  let card!: HTMLDivElement;

  const targetOf = ({ path }: Link) =>
    path == null ? linkTexts().gone : displayName(path || props.project.name);
  const canRevoke = (link: Link) =>
    props.project.role === "owner" || (props.project.role === "editor" && link.by === me()?.user);

  async function revoke(link: Link) {
    await removeLink(link);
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

function describe(link: Link): string {
  const parts = [
    link.inactive && texts().inactive,
    link.by === me()?.user ? texts().byYou : texts().by(personName(link.by)),
    link.kind !== "read" && texts()[link.kind],
    link.password && linkTexts().password,
    link.downloads != null && linkTexts().downloadsLeft(link.downloads),
    link.expires ? linkTexts().expires(formatFutureDate(link.expires)) : linkTexts().noExpiry,
  ];
  return parts.filter(Boolean).join(" · ");
}
