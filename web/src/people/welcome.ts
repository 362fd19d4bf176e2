// Welcomes a user who has just accepted an invitation to a project.

import { route, updateQuery } from "../router";
import { findProject } from "../layout/projects";
import { showToast } from "../components/toasts";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().session.welcome;

export function showWelcome() {
  if (!route().query.has("welcome")) return;
  updateQuery({ welcome: undefined }, { replace: true });
  const project = findProject(route().segments[1] ?? "");
  if (project) showToast(texts().welcome(project.name));
}
