// Lists what a device reports as needing its user's attention.

import { Index, Show } from "solid-js";
import type { Device } from "../api/types";
import { AdviceRow } from "../components/advice-row";
import { Card } from "../components/card";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().devices.problemsCard;

/** Returns the problems of a device. Conflicts are left out, because they have their own card. */
export const problemsOf = (state: Device["state"]) =>
  state?.problems.filter(({ code }) => code !== "conflict") ?? [];

/** Returns the translated title of a problem. */
export const problemTitle = (code: string) => texts().codes[code] ?? texts().title;

export function ProblemsCard(props: { state: Device["state"] }) {
  return (
    <Show when={problemsOf(props.state).length}>
      <Card title={texts().title} note={texts().note}>
        <Index each={problemsOf(props.state)}>
          {(problem) => (
            <AdviceRow
              text={[problemTitle(problem().code), problem().next_step]}
              detail={problem().summary}
              lang="en"
            />
          )}
        </Index>
      </Card>
    </Show>
  );
}
