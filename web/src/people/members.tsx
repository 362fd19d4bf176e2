// Shows the members and invitations that reach a file or folder. Roles apply to the whole project, so they can only be changed
// on the project's page.

import { For, Match, Show, Switch } from "solid-js";
import { navigate, pageUrl } from "../router";
import type { Project, Readers } from "../api/types";
import { Icon } from "../components/icon";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { Avatar } from "./avatar";
import { EarlierReaders } from "./earlier-readers";
import { Invitations } from "./invitations";
import { openInviteDialog } from "./invite-dialog";
import { memberRole } from "./roles";

const texts = () => featureTexts().people.members;

interface MembersProps {
  project: Project;
  path: string;
  isFolder: boolean;
  readers: Readers | undefined;
  onClose: () => void;
}

export function Members(props: MembersProps) {
  /** A folder that is shown in place cannot become a project of its own, so people get the whole project. */
  const path = () => (props.project.in_place ? "" : props.path);

  function openProjectPage() {
    navigate(pageUrl("projects", props.project.id));
    props.onClose();
  }

  return (
    <section class="stack">
      <div class="row">
        <h3 class="grow truncate">{texts().title(props.project.name)}</h3>
        <Show when={props.project.role === "owner"}>
          <button class="link" onClick={openProjectPage}>
            {texts().manage}
          </button>
        </Show>
      </div>
      <ul class="detail-list">
        <For each={props.readers?.members}>
          {(member) => (
            <li>
              <Avatar user={member.display_name} />
              <span class="grow truncate">
                {member.user === me()?.user ? texts().you : member.display_name}
              </span>
              <small class="muted">{memberRole(member)}</small>
            </li>
          )}
        </For>
        <Invitations project={props.project} invites={props.readers?.invites} />
        <EarlierReaders users={props.readers?.earlier_readers} />
      </ul>
      <Switch
        fallback={
          <button class="btn wide" onClick={() => openInviteDialog(props.project, path())}>
            <Icon name="people" />
            <span class="truncate">{path() ? texts().shareFolder : texts().invite(props.project.name)}</span>
          </button>
        }
      >
        <Match when={props.project.role !== "owner"}>
          <small class="muted">{texts().ownersOnly(props.project.name)}</small>
        </Match>
        <Match when={!props.isFolder}>
          <small class="muted">{texts().foldersOnly}</small>
        </Match>
        <Match when={props.project.private && !props.path}>
          <small class="muted">{texts().private}</small>
        </Match>
      </Switch>
    </section>
  );
}
