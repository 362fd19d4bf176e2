import { featureTexts } from "../i18n/features";

/** Shows that the viewer is loading a file. */
export function Spinner() {
  return <div class="spinner" role="progressbar" aria-label={featureTexts().documents.loading} />;
}
