// Shows who has access to a shared file or folder. Roles apply to the whole project, so they can only be changed
// on the project's page.

import { For, Match, Show, Switch, createResource } from "solid-js";
import { navigate, pageUrl } from "../router";
import type { Project } from "../api/types";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { Avatar } from "./avatar";
import { openInviteDialog } from "./invite-dialog";
import { loadMembers } from "./names";
import { roleName } from "./roles";

const texts = () => featureTexts().people.members;

export function Members(props: { project: Project; path: string; isFolder: boolean; onClose: () => void }) {
  const [members] = createResource(() => props.project.id, loadMembers);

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
        <For each={latestValue(members)}>
          {(member) => (
            <li>
              <Avatar user={member.display_name} />
              <span class="grow truncate">
                {member.user === me()?.user ? texts().you : member.display_name}
              </span>
              <small class="muted">{roleName(member.role)}</small>
            </li>
          )}
        </For>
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
