// The question before a logout discards text that has not reached the server.

import { confirm } from "../components/confirm";
import { displayName, nameOf } from "../files/paths";
import { language } from "../i18n";
import { featureTexts } from "../i18n/features";
import { readDraft } from "./draft-cipher";
import { draftKeys, unsavedDrafts } from "./stored-drafts";

const texts = () => featureTexts().documents.discard;

/** Returns false if the user wants to keep the text. */
export async function confirmDiscard(): Promise<boolean> {
  const drafts = [...draftKeys().flatMap((key) => readDraft(key) ?? []), ...unsavedDrafts.keys()];
  const names = new Set(drafts.map(({ path }) => texts().quoted(displayName(nameOf(path)))));
  if (names.size === 0) return true;

  return new Promise((resolve) =>
    confirm({
      title: texts().title,
      text: texts().text(new Intl.ListFormat(language()).format(names)),
      confirmLabel: texts().confirm,
      isDangerous: true,
      run: async () => resolve(true),
      onCancel: () => resolve(false),
    }),
  );
}
