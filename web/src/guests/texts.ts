// The guests' part of the catalogs. It is small, so all languages are bundled with the guest pages.

import { language, type GuestTexts } from "../i18n";

const catalogs = import.meta.glob<GuestTexts>("../i18n/??.ts", {
  query: "?guests",
  import: "guests",
  eager: true,
});

export const guestTexts = () => catalogs[`../i18n/${language()}.ts`]!;
