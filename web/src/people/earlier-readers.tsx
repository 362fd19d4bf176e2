// The row that follows a list of members, if other people can still read what a move has left in their project.

import { Show } from "solid-js";
import { Icon } from "../components/icon";
import { language } from "../i18n";
import { featureTexts } from "../i18n/features";
import { personName } from "./names";

const texts = () => featureTexts().people.members;

export function EarlierReaders(props: { users: string[] | undefined }) {
  const names = () => new Intl.ListFormat(language()).format(props.users!.map(personName));
  return (
    <Show when={props.users?.length}>
      <li>
        <Icon name="clock" />
        <span class="grow">
          {texts().earlierReaders(names(), props.users!.length)}
          <br />
          <small class="muted">{texts().earlierReadersNote}</small>
        </span>
      </li>
    </Show>
  );
}
