// The rows of a project's open invitations, which appear wherever its members do.

import { For, Show, createSignal } from "solid-js";
import { api, type Problem } from "../api/client";
import type { Invite, Project } from "../api/types";
import { Icon } from "../components/icon";
import { formatFutureDate } from "../format";
import { featureTexts } from "../i18n/features";
import { me } from "../session/session";
import { reloadReaders } from "../sharing/readers";
import { personName } from "./names";
import { roleName } from "./roles";

const texts = () => featureTexts().people.invitations;
const linkTexts = () => featureTexts().sharing;

interface InvitationsProps {
  project: Project;
  invites: Invite[] | undefined;
  onWithdrawn?: (invite: Invite) => void;
}

export function Invitations(props: InvitationsProps) {
  return <For each={props.invites}>{(invite) => <InvitationRow {...props} invite={invite} />}</For>;
}

function InvitationRow(props: InvitationsProps & { invite: Invite }) {
  /** Shown in the row, because a dialog would cover a toast. */
  const [failure, setFailure] = createSignal<string>();
  const title = () => texts().title(roleName(props.invite.role));

  async function withdraw(list: HTMLElement) {
    const params = { project: props.project.id, id: props.invite.id };
    try {
      await api.delete("/api/projects/{project}/invites/{id}", { params });
      props.onWithdrawn?.(props.invite);
      // The button that has the focus disappears with its row.
      list.tabIndex = -1;
      list.focus();
    } catch (error) {
      setFailure((error as Problem).message);
    }
    reloadReaders();
  }

  return (
    <li>
      <Icon name="send" />
      <span class="grow">
        {title()}
        <br />
        <small class="muted">{describe(props.invite)}</small>
        <Show when={failure()}>
          <br />
          <small class="danger" role="alert">
            {failure()}
          </small>
        </Show>
      </span>
      <Show when={props.project.role === "owner"}>
        <button
          class="btn"
          aria-label={`${texts().withdraw}: ${title()}`}
          onClick={(event) => withdraw(event.currentTarget.closest("ul")!)}
        >
          {texts().withdraw}
        </button>
      </Show>
    </li>
  );
}

function describe({ by, uses, expires }: Invite): string {
  const parts = [
    by === me()?.user ? linkTexts().linksCard.byYou : linkTexts().linksCard.by(personName(by)),
    uses > 1 && texts().uses(uses),
    linkTexts().linksPage.expires(formatFutureDate(expires)),
  ];
  return parts.filter(Boolean).join(" · ");
}
